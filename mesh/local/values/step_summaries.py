"""The summary in a step's annotation, which a worker writes and the views of a run read.

This is a stored format: new fields go at the end, with a default.
"""

import zlib
from collections.abc import Callable
from typing import Annotated, Any

import msgspec

from mesh.definitions.limits import UNDECODABLE

MODEL, TOOL, NODE, AGENT, GRAPH = "model", "tool", "node", "agent", "graph"
SCOPE_LIMIT = 12
"""The most levels of nested agents, nodes and tools in a view."""
Count = Annotated[int, msgspec.Meta(ge=0, le=2**53)]
Amount = Annotated[float, msgspec.Meta(ge=0, le=2**53)]
Scope = Annotated[tuple[tuple[str, str, int], ...], msgspec.Meta(max_length=SCOPE_LIMIT)]
"""The agents, graphs, nodes and tools around some work, each as its kind, name and `lane_id`."""


class Operation(msgspec.Struct, array_like=True):
    """One request to a model, call of a tool, or execution of a graph's node.

    Attributes:
        scope: The agents, graphs, nodes and tools around it. A tool or node is the last item of its
            own scope.
        is_own: Whether it is the work of its step. Otherwise it only came before that step.
        ago_us: How long before the end of the step it began.
        clock: An id of its attempt, and its start in seconds on that attempt's clock. Unlike
            `ago_us`, this orders the operations of different steps exactly.
        error: The kind of error that it raised.
        inputs, outputs: How many of the annotation's messages it took and gave.
        usd: Its cost, or None if that is not known.
        is_estimate: Whether the provider has not reported its tokens.
    """

    kind: str
    name: str
    scope: Scope = ()
    is_own: bool = False
    ago_us: Count = 0
    elapsed_us: Count = 0
    clock: tuple[int, Amount] = (0, 0.0)
    error: str = ""
    inputs: Count = 0
    outputs: Count = 0
    provider: str = ""
    input_tokens: Count | None = None
    output_tokens: Count | None = None
    cached_tokens: Count = 0
    usd: Amount | None = None
    finish_reason: str = ""
    is_estimate: bool = False


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """A step's scope and operations. `is_internal` marks a step that an integration has added."""

    scope: Scope = ()
    is_internal: bool = False
    operations: tuple[Operation, ...] = ()


_decoder = msgspec.msgpack.Decoder(Summary)


def lane_id(place: str) -> int:
    """Returns a short id for the steps whose places begin with `place`."""
    return zlib.crc32(place.encode(errors="replace"))


def read_summary(encoded: bytes) -> Summary | None:
    """Decodes a summary. A worker may send any bytes, so a malformed one counts as none."""
    try:
        return _decoder.decode(encoded) if encoded else None
    except UNDECODABLE:
        return None


def summary_row(
    summary: Summary | None, ended: float | None, clean: Callable[[str], str] = str
) -> dict[str, Any]:
    """Returns the keys that a summary adds to the row of its step. `clean` masks a text."""
    if summary is None or ended is None:
        return {}

    def scope_of(scope: Scope) -> list[dict[str, Any]]:
        return [{"kind": kind, "name": clean(name), "id": id} for kind, name, id in scope]

    operations = [
        {
            "kind": each.kind,
            "name": clean(each.name),
            "scope": scope_of(each.scope),
            "own": each.is_own,
            "begun": round(ended - each.ago_us / 1e6, 6),
            "seconds": each.elapsed_us / 1e6,
            "clock": list(each.clock),
            "error": each.error or None,
            "provider": each.provider or None,
            "input_tokens": each.input_tokens,
            "output_tokens": each.output_tokens,
            "cached_tokens": each.cached_tokens or None,
            "usd": each.usd,
            "estimated": each.is_estimate,
            "finish_reason": each.finish_reason or None,
        }
        for each in summary.operations
    ]
    scope = scope_of(summary.scope)
    return {"scope": scope, "internal": summary.is_internal, "operations": operations}
