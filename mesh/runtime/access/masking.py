"""Masks the sensitive results of other principals, whose tasks a token for all runs can read."""

from typing import Any

import msgspec

from mesh.local.codec import encode_value
from mesh.local.messages import SettledTask
from mesh.local.sensitive import MASK
from mesh.runtime.access.requests import Access
from mesh.runtime.local_server.views import decoded, masked
from protocols.tasks.marks import ALL_MARKED, SENSITIVE
from protocols.tasks.messages import DONE
from protocols.tasks.state.people import PEOPLE
from protocols.tasks.state.schedule import SCHEDULE


def marks_of(access: Access, skill: str) -> bytes:
    """Return the result schema of ``name@version``, or b"" if it marks nothing or there is none.

    All of a result counts as marked if this peer does not know the skill.
    """
    name, _, version = skill.rpartition("@")
    if name in ("", PEOPLE, SCHEDULE):
        return b""
    spec = access.core.tasks.spec(name, version)
    schema = ALL_MARKED if spec is None else spec.output_schema
    return schema if SENSITIVE.search(schema) else b""


def masked_outcome(answer: msgspec.Raw, schema: bytes) -> SettledTask:
    """Return the answer to ``outcome`` with its result masked."""
    end = msgspec.msgpack.decode(answer, type=SettledTask)
    if end.state != DONE:
        return end
    return msgspec.structs.replace(end, value=encode_value(masked(decoded(end.value), schema)))


def masked_parts(answer: msgspec.Raw, schema: bytes) -> Any:
    """Return the answer to ``parts`` with each part masked."""
    page = msgspec.msgpack.decode(answer)
    if page is None:
        return None
    shown = masked(page["parts"], schema)
    # A handler that is no generator streams pieces of which its schema says nothing.
    is_described = isinstance(shown, list) and "items" in msgspec.json.decode(schema)
    return page | {"parts": shown if is_described else [MASK] * len(page["parts"])}
