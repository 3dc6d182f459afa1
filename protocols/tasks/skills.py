"""What a skill is: its name, schemas and limits, content-addressed by digest; and its versions.

A version is cut at its dots, and where digits meet anything else. Pieces are
compared from the left: digits by their number, and above anything else; where one
version ends, the other is higher if it goes on with digits, and lower if it goes on
with anything else. So 10 is above 9, 1.2 above 1.1.9, and 2 above 2-rc1.
"""

import hashlib
import json
import re
from collections.abc import Callable
from functools import lru_cache

import msgspec

from mesh.limits import DURATION_LIMIT_MS, NotAValue, TooMuchWork, check_value
from protocols.tasks.bounds import NO_SKILL_TERMS, SkillTerms
from protocols.wire import encode

SKILL_SPEC_LIMIT = 48 * 1024
FIRST_FIELDS = 7
REQUIRES_LIMIT = 16
"""Labels that a skill, or a call, may ask for."""
LABEL_LIMIT = 64


class SkillSpec(msgspec.Struct, frozen=True, array_like=True):
    """A skill as every peer must agree on it. Durations in milliseconds; 0 means none."""

    name: str
    version: str
    input_schema: bytes
    """JSON Schema (JSON text) of the object of keyword inputs."""
    output_schema: bytes
    timeout_ms: int = 0
    retries: int = 2
    description: str = ""
    requires: tuple[str, ...] = ()
    """Labels that a peer must have to run it; at most `REQUIRES_LIMIT`."""

    def digest(self) -> bytes:
        """16 bytes that name this very spec.

        Fields that came later count where they say something, so that a spec has the same
        name at peers that do not know them.
        """
        fields = msgspec.structs.astuple(self)
        said = fields if self.requires else fields[:FIRST_FIELDS]
        return hashlib.blake2b(encode(said), digest_size=16).digest()


VERSIONS_REMEMBERED = 1024
_NUMBER, _END, _TEXT = 2, 1, 0

Order = tuple[tuple[int, int, str], ...]


@lru_cache(VERSIONS_REMEMBERED)
def version_order(version: str) -> Order:
    """What versions are compared by; those that come out alike are told apart as text."""
    pieces = re.findall(r"[0-9]+|[^0-9.]+", version)
    order = [
        (_NUMBER, int(piece), "") if "0" <= piece[0] <= "9" else (_TEXT, 0, piece)
        for piece in pieces
    ]
    return (*order, (_END, 0, version))


Check = Callable[[object], str | None]
Compile = Callable[[bytes], Check]

ANYTHING = (b"{}", b"true")


class KnownSkill:
    """A spec, and its checks; None where anything is valid."""

    __slots__ = (
        "backoff",
        "check_input",
        "check_output",
        "is_workflow",
        "spec",
        "target_ms",
        "terms",
    )

    def __init__(self, spec: SkillSpec, compile_schema: Compile) -> None:
        """Compiles the schemas.

        Raises:
            ValueError: one of them is no JSON Schema.
        """
        self.spec = spec
        self.check_input = _compiled(spec.input_schema, compile_schema)
        self.check_output = _compiled(spec.output_schema, compile_schema)
        self.is_workflow, self.backoff, self.terms = _kind_of(spec.input_schema)
        schema = spec.input_schema
        self.target_ms = target_of(json.loads(schema)) if KIND in schema else 0


KIND = b'"x-mesh"'
"""Under which an input schema says of what kind a skill is."""
GROWTH_LIMIT = 1_000_000
"""Thousandths: a delay grows a thousand times at most."""


def _kind_of(schema: bytes) -> tuple[bool, tuple[int, ...], SkillTerms]:
    """Whether a skill is a workflow, its backoff, and what else its tasks are held to.

    Raises:
        ValueError: what its schema says of that makes no sense.
    """
    if KIND not in schema:
        return False, (), NO_SKILL_TERMS
    parsed = json.loads(schema)
    said = parsed.get("x-mesh") if isinstance(parsed, dict) else None
    if not isinstance(said, dict):
        return False, (), NO_SKILL_TERMS
    backoff = said.get("backoff", [])
    fault = "is no list" if not isinstance(backoff, list) else fault_of_backoff(tuple(backoff))
    if backoff and fault:
        raise ValueError(f"x-mesh: {fault}")
    try:
        terms = msgspec.convert(said, SkillTerms)
    except msgspec.ValidationError as error:
        raise ValueError(f"x-mesh: {error}") from None
    return said.get("workflow") is True, tuple(backoff), terms


def target_of(schema: object) -> int:
    """The latency target that an input schema names, in ms; 0 for none that makes sense."""
    match schema:
        case {"x-mesh": {"target_ms": int(target_ms)}} if 0 < target_ms <= DURATION_LIMIT_MS:
            return int(target_ms)
    return 0


def fault_of_backoff(backoff: tuple[object, ...]) -> str:
    """What is wrong with a backoff: first delay in ms, growth in thousandths, most in ms; or ""."""
    match backoff:
        case (int(first), int(growth), int(most)):
            is_good = 0 < first <= most <= DURATION_LIMIT_MS and 1000 <= growth <= GROWTH_LIMIT
            return "" if is_good else f"a backoff of {first} ms, {growth} ‰, {most} ms"
    return "a backoff is three whole numbers: ms, thousandths, ms"


def _compiled(schema: bytes, compile_schema: Compile) -> Check | None:
    return None if schema in ANYTHING else compile_schema(schema)


def fault_of(check: Check | None, value: msgspec.Raw) -> str | None:
    """What is wrong with an encoded value, or None. Never raises."""
    try:
        check_value(value)
        return None if check is None else check(msgspec.msgpack.decode(value))
    except NotAValue as error:
        return str(error)
    except TooMuchWork:
        return None  # the agent that has the value, or had it, checks it by itself
    except (msgspec.MsgspecError, ValueError, TypeError, OverflowError, RecursionError) as error:
        return f"not a value of JSON: {error}"
