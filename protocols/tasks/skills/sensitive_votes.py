"""Finds where a skill's sensitive values are in the step that has recorded a vote on it.

The value of that step is a time and the peer's answer to ``decide``. That answer has the skill's
input, each voter's result, and a certificate with all of them. In a vote on one field, most places
have only that field of a result, so they get its marks too.
"""

from typing import Any

import msgspec

from mesh.definitions.limits import UNDECODABLE
from protocols.tasks.messages import MARKED_SCHEMA_LIMIT, NIL
from protocols.tasks.skills.sensitive_schemas import ALL_MARKED

_PART = "mesh.voted"
"""The name of the skill's own schema among the definitions. No class can have it."""
_REFERENCE = {"$ref": f"#/$defs/{_PART}"}
_HIDDEN = {"sensitive": True}
_ANSWERS = {"items": _REFERENCE}
_VOTES = {"items": {"properties": {"answer": _REFERENCE, "contradicts": _ANSWERS}}}
_WHOLE = {"items": {"properties": {"whole": _REFERENCE}}}
_OF_WHOLE = {"votes": _WHOLE, "dissent": _WHOLE}
_BRANCHES_LIMIT = 256
"""A field is hidden if finding its marks would visit more parts of a schema than this."""
_OF_INPUT = {"input": _REFERENCE, "certificate": _HIDDEN}
_OF_RESULT = {
    "outcome": _REFERENCE,
    "choice": _REFERENCE,
    "leading": _REFERENCE,
    "votes": _VOTES,
    "dissent": _VOTES,
    "invalid": _VOTES,
    "counts": {"items": {"prefixItems": [_REFERENCE]}},
    "look_alikes": {"items": {"properties": {"answers": _ANSWERS, "difference": _HIDDEN}}},
    "certificate": _HIDDEN,
}


class _Cast(msgspec.Struct):
    answer: msgspec.Raw = NIL
    whole: msgspec.Raw = NIL


class RecordedVote(msgspec.Struct):
    """The part of a vote's record that a leader reads."""

    skill: str
    outcome: msgspec.Raw = NIL
    choice: msgspec.Raw = NIL
    leading: msgspec.Raw = NIL
    votes: tuple[_Cast, ...] = ()
    on: str = ""

    @property
    def name_and_version(self) -> tuple[str, str]:
        """The name and the version of the skill that was voted on."""
        name, _, version = self.skill.rpartition("@")
        return name, version

    @property
    def answers(self) -> list[msgspec.Raw]:
        """All answers in the record: the choice, the leading one, the outcome and each voter's."""
        given = [part for each in self.votes for part in (each.answer, each.whole)]
        return [self.choice, self.leading, self.outcome, *given]


_record = msgspec.msgpack.Decoder(tuple[float, RecordedVote])


def vote_in(value: msgspec.Raw | bytes) -> RecordedVote | None:
    """Return the vote in the value of a step, or None if it has none."""
    try:
        return _record.decode(value)[1]
    except UNDECODABLE:
        return None


def vote_schemas(of_input: bytes, of_result: bytes, on: str = "") -> list[bytes]:
    """Turn the `marked_schemas` of a skill into schemas of a step that has recorded a vote."""
    pairs: list[tuple[bytes, dict[str, Any]]] = [(of_input, _OF_INPUT), (of_result, _OF_RESULT)]
    if on and of_result:
        pairs += [(of_result, _OF_WHOLE), (_of_field(of_result, on), _OF_RESULT)]
    return [_around(own, places) or _around(ALL_MARKED, places) for own, places in pairs if own]


def _of_field(own: bytes, name: str) -> bytes:
    """Return the schema of one field of a result, which hides all of it if that is in doubt."""
    try:
        parts = [msgspec.json.decode(own, type=dict[str, Any])]
        definitions, found = parts[0].get("$defs", {}), []
        for part in parts:
            is_hidden = part.get("sensitive") or "propertyNames" in part
            if is_hidden or len(parts) > _BRANCHES_LIMIT:
                return ALL_MARKED
            parts += [it for either in ("anyOf", "oneOf", "allOf") for it in part.get(either, ())]
            if "$ref" in part:
                parts.append(definitions[part["$ref"].rpartition("/")[2]])
            others = [part.get("additionalProperties"), *part.get("patternProperties", {}).values()]
            found += [part["properties"][name]] if name in part.get("properties", ()) else others
        return msgspec.json.encode({"$defs": definitions, "anyOf": found})
    except (*UNDECODABLE, TypeError, AttributeError, KeyError):
        return ALL_MARKED


def _around(own: bytes, places: dict[str, Any]) -> bytes:
    """Return a schema that has `own` at some places, or b"" if it cannot be made or sent."""
    try:
        inner = msgspec.json.decode(own, type=dict[str, Any])
        definitions = {**inner.pop("$defs", {}), _PART: inner}
        schema = {"$defs": definitions, "prefixItems": [{}, {"properties": places}]}
        encoded = msgspec.json.encode(schema)
    except (*UNDECODABLE, TypeError):
        return b""
    return encoded if len(encoded) <= MARKED_SCHEMA_LIMIT else b""
