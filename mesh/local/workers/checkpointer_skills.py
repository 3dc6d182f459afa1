"""How the internal skills of LangGraph's checkpointer are declared under Python 3.14.

There, the release with mesh version 8 declares them without types, and its peers refuse a worker
that declares them otherwise. So a worker still leaves the types out, and its peer puts them back,
because they carry the marks that hide these skills and mask their payloads.
"""

import json
import sys
from typing import Any

import msgspec

from mesh.local.messages import SkillDeclaration
from mesh.local.values.sensitive import InternalPayload

DESCRIPTION = "Is used by LangGraph's checkpointer, and is not meant to be called directly."
"""Identifies these skills in every release, so it must not change."""
OMITS_TYPES = sys.version_info >= (3, 14)


def as_sent(skill: SkillDeclaration) -> SkillDeclaration:
    """Returns a declaration as a worker sends it."""
    return _retyped(skill, Any, Any) if OMITS_TYPES and skill.description == DESCRIPTION else skill


def as_hosted(skill: SkillDeclaration) -> SkillDeclaration:
    """Returns a worker's declaration with the types that it has left out."""
    if skill.description == DESCRIPTION and skill.output_schema == "{}":
        return _retyped(skill, str, InternalPayload)
    return skill


def _retyped(skill: SkillDeclaration, key: Any, payload: Any) -> SkillDeclaration:
    of_key, of_payload = msgspec.json.schema(key), msgspec.json.schema(payload)
    try:
        schema = json.loads(skill.input_schema)
        key_name, payload_name = schema["properties"]
        schema["properties"] = {key_name: of_key, payload_name: of_payload}
        inputs, output = (json.dumps(each, separators=(",", ":")) for each in (schema, of_payload))
    except (ValueError, TypeError, KeyError, RecursionError):
        return skill  # It only has the same description.
    return msgspec.structs.replace(skill, input_schema=inputs, output_schema=output)
