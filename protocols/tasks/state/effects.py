"""Decides whether a workflow's steps may have had side effects, or only read and asked models."""

import msgspec

from mesh.definitions.limits import REQUEST_FINGERPRINT, STALE_LABEL, UNDECODABLE
from protocols.tasks.messages import ASK, NIL, NOTE, REST, SLEEP, UNDO
from protocols.tasks.records import StepSnapshot
from protocols.tasks.state.steps import Steps

HARMLESS = frozenset({
    "board.get", "board.scan", "board.changes", "board.search", "board.sql", "decide", "chain.wait",
    "budget", "now", "end of the task", STALE_LABEL,
})  # fmt: skip
"""The labels of the mesh's own steps that change nothing."""
MODEL_REQUESTS = ("model", "stream")
"""The labels of `Model`'s own functions. Any other one that asks a model may do more than that."""


class _Operation(msgspec.Struct, array_like=True):
    kind: str
    name: msgspec.Raw = NIL
    scope: msgspec.Raw = NIL
    is_own: msgspec.Raw = NIL
    ago_us: msgspec.Raw = NIL
    elapsed_us: msgspec.Raw = NIL
    clock: msgspec.Raw = NIL
    error: str = ""


class _Summary(msgspec.Struct, array_like=True):
    """The beginning of the format in `mesh/local/values/step_summaries.py`."""

    scope: msgspec.Raw = NIL
    is_internal: bool = False
    operations: tuple[_Operation, ...] = ()


_summary = msgspec.msgpack.Decoder(_Summary)


def may_have_had_effects(steps: Steps) -> bool:
    """Return whether a run may have done more than read, wait, and ask models or people.

    That is assumed of a run that has continued as new with a state, whose earlier steps are gone.
    """
    return steps.state != NIL or not all(map(is_harmless, steps.by_place.values()))


def has_voted(steps: Steps) -> bool:
    """Return whether a run has recorded a vote."""
    return any(map(is_vote, steps.by_place.values()))


def is_vote(step: StepSnapshot) -> bool:
    """Return whether a step records a vote, that is, a call of ``decide``."""
    return step.kind == NOTE and step.label == "decide" and not _is_of_function(step)


def _is_of_function(step: StepSnapshot) -> bool:
    return bool(step.fingerprint) and not step.fingerprint.startswith(REQUEST_FINGERPRINT)


def is_harmless(step: StepSnapshot, counts_failed: bool = True) -> bool:
    """Return whether a step only reads, waits, or asks a model or people.

    Unless `counts_failed`, the tools and nodes that raised before it are left out.
    """
    if step.kind != NOTE:
        return step.kind in (SLEEP, ASK, REST) or step.place == UNDO
    is_namesake = _is_of_function(step) and step.label.isidentifier()
    if (step.label in HARMLESS and not is_namesake) or "#turn" in step.place:
        return True
    try:
        summary = _summary.decode(step.annotation.summary) if step.annotation else _Summary()
    except UNDECODABLE:
        return False
    kinds = {each.kind for each in summary.operations}
    if not summary.is_internal:
        return step.label in MODEL_REQUESTS and kinds == {"model"}
    # An integration also records steps for its own books, and those have no operation.
    done = {each.kind for each in summary.operations if counts_failed or not each.error}
    return done.isdisjoint(("tool", "node"))
