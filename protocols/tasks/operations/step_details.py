"""Hands out the steps of a task for people to read, a page at a time, in the order they began.

The leader does not mask anything, because it does not interpret values. With every page it sends
the values of the whole task that a schema marks as sensitive, and the peer that asked masks them
wherever they appear. Nothing is changed here.
"""

import heapq
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Protocol

import msgspec

from mesh.definitions.limits import PEOPLE
from protocols.errors import Refused
from protocols.tasks.messages import (
    BATCH_LIMIT,
    CALL,
    DONE,
    NIL,
    UNDO,
    DetailsPage,
    DetailsWanted,
    MarkedValue,
    StepDetail,
)
from protocols.tasks.operations.export import PAGE_BYTES
from protocols.tasks.records import Envelope, StepSnapshot
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.skills.sensitive_schemas import (
    ALL_MARKED,
    SENSITIVE_VALUE,
    inherited_values,
    marked_schemas,
    question_schemas,
)
from protocols.tasks.skills.sensitive_votes import vote_in, vote_schemas
from protocols.tasks.state.annotations import Annotations, annotation_size, detail_of
from protocols.tasks.state.effects import is_vote
from protocols.tasks.state.steps import NO_MAIL, told_bytes, told_of

INPUT_SHOWN_BYTES = 4096
"""The largest input of a call that is sent with its step."""
APART_BYTES = PAGE_BYTES // 512
"""A child that is stored apart counts for this much of a page, because it has to be read."""
ANNOTATION_WEIGHT = 32
"""An annotation counts this many times in a page, because a peer examines each of its items."""
MARKED_BYTES = 256 * 1024
"""The size of the marked values and their schemas from which all values are withheld."""


class Called(Protocol):
    """The options and input of a task or its child, whether in memory or read from rows."""

    @property
    def envelope(self) -> Envelope:
        """The task's skill and options."""

    @property
    def input(self) -> msgspec.Raw:
        """The task's input, or `NIL` if that is no longer retained."""


Find = Callable[[str], Called | None]


def details_of(
    task: Called,
    by_place: Mapping[str, StepSnapshot],
    wanted: DetailsWanted,
    find: Find,
    catalogue: Catalogue,
    unread: Mapping[str, StepSnapshot] = NO_MAIL,
    annotations: Annotations | None = None,
) -> DetailsPage:
    """Return a page of a task's steps or `unread` messages. `find` returns a child by its id.

    Annotations shorten a page only if their index is given. The archive takes all in one page.

    Raises:
        Refused: UnknownStep.
    """
    if wanted.is_for_unread:
        return _unread_page(unread, wanted)
    if not wanted.place:
        after = _order(*wanted.after)
        keys = (_order(step.begun_wall_ns, place) for place, step in by_place.items())
        later = [key for key in keys if key > after and key[-1] != UNDO]
    elif wanted.place in by_place:
        later = [_order(0, wanted.place)]
    else:
        raise Refused(
            "UnknownStep", f"the task {wanted.task} has no step at place {wanted.place!r}"
        )
    details: list[StepDetail] = []
    size = 0
    for *_, place in heapq.nsmallest(BATCH_LIMIT, later):
        if size >= PAGE_BYTES:
            break
        step = by_place[place]
        child = _child_of(step, find)
        is_shown = child is not None and len(child.input) <= INPUT_SHOWN_BYTES
        details.append(
            StepDetail(
                told_of(step), step.begun_wall_ns, step.ended_wall_ns, step.due_wall_ns, step.by,
                child.input if child is not None and is_shown else NIL, step.is_inherited,
                detail_of(step, annotations if wanted.place else None),
            )
        )  # fmt: skip
        size += told_bytes(step) + len(details[-1].input)
        if annotations is not None:
            size += ANNOTATION_WEIGHT * annotation_size(step.annotation)
        if child is not None and step.child_version is not None:
            size += APART_BYTES + len(child.input)
    marked = _marked_values(task, by_place, find, catalogue)
    return DetailsPage(wanted.task, tuple(details), len(later) - len(details), marked)


def _unread_page(unread: Mapping[str, StepSnapshot], wanted: DetailsWanted) -> DetailsPage:
    """Return the messages after the one that `after` names, or from the first if that is gone."""
    letters = list(unread.values())
    if (last := wanted.after[1]) in unread:
        del letters[: list(unread).index(last) + 1]
    details: list[StepDetail] = []
    size = 0
    for letter in letters[:BATCH_LIMIT]:
        if size < PAGE_BYTES:
            details.append(StepDetail(told_of(letter), letter.begun_wall_ns, 0, 0, letter.by, NIL))
            size += told_bytes(letter)
    return DetailsPage(wanted.task, tuple(details), len(letters) - len(details), ())


def _order(begun_wall_ns: int, place: str) -> tuple[int, int, str]:
    """Of steps that began together, the one at ``1.9`` comes before the one at ``1.10``."""
    return begun_wall_ns, len(place), place


def _child_of(step: StepSnapshot, find: Find) -> Called | None:
    return find(step.child or step.source) if step.kind == CALL else None


def _marked_values(
    task: Called,
    by_place: Mapping[str, StepSnapshot],
    find: Find,
    catalogue: Catalogue,
) -> tuple[MarkedValue, ...] | None:
    """Return the values that have sensitive parts, or None if any value may be sensitive."""
    found: list[MarkedValue] = []
    size = 0
    for schema, value in _values(task, by_place, find, catalogue):
        if not schema:
            continue
        size += len(schema) + len(value or NIL)
        if value is None or size > MARKED_BYTES or len(found) == BATCH_LIMIT:
            return None
        found.append(MarkedValue(schema, value))
    return tuple(found)


def _values(
    task: Called,
    by_place: Mapping[str, StepSnapshot],
    find: Find,
    catalogue: Catalogue,
) -> Iterator[tuple[bytes, msgspec.Raw | None]]:
    """Yield the values of a task, or None for a missing one, each after its schema if marked."""

    @cache
    def schemas_of(skill: str, version: str) -> list[bytes]:
        return [b"", b""] if skill == PEOPLE else marked_schemas(catalogue, skill, version)

    @cache
    def schemas_of_vote(skill: str, version: str, on: str) -> list[bytes]:
        of_input, of_result = schemas_of(skill, version)
        return vote_schemas(of_input, of_result, on)

    of_input, of_result = schemas_of(task.envelope.skill, task.envelope.version)
    if task.envelope.skill == PEOPLE:
        of_input, of_result = question_schemas(task.input)
    yield of_input, _input_of(task)
    if spans := task.envelope.sensitive:
        yield ALL_MARKED, _input_of(task) and inherited_values(spans, task.input)
    # The result is made from the values of the steps, and nobody knows from which.
    yield of_result, None
    for step in by_place.values():
        of_result = ALL_MARKED if step.fingerprint.startswith(SENSITIVE_VALUE) else b""
        if step.kind == CALL and (step.child or step.source):
            if (version := step.child_version) is None:
                child = _child_of(step, find)
                version = "" if child is None else child.envelope.version
            of_input, of_result = schemas_of(step.label, version)
            if of_input:
                yield of_input, _input_of(_child_of(step, find))
        elif is_vote(step) and (vote := vote_in(step.value)):
            schemas = schemas_of_vote(*vote.name_and_version, vote.on)
            yield from ((each, step.value) for each in schemas)
        if of_result and step.state == DONE:
            yield of_result, step.value


def _input_of(task: Called | None) -> msgspec.Raw | None:
    return None if task is None or task.input == NIL else task.input
