"""Pauses and resumes work, and changes a run's priority. The token needs the right to all runs."""

from msgspec import Struct
from msgspec.structs import asdict
from starlette.responses import Response

from mesh.gateway.auth import Caller
from mesh.gateway.operations import Fields, Operation, checking_arguments
from mesh.gateway.problems import json_response


class PauseTarget(Fields):
    """A task, a skill, an actor's type with or without a key, a reaction, or a subscription."""

    task: str | None = None
    skill: str | None = None
    actor: str | None = None
    key: str | None = None
    topic: str | None = None
    subscription: str | None = None
    reaction: str | None = None


class NewPause(PauseTarget):
    """What to pause, and why. With `force`, the mesh need not know the name yet."""

    reason: str = ""
    force: bool = False


class Pause(PauseTarget, kw_only=True, forbid_unknown_fields=False):
    """A pause. `since` is in seconds since 1970."""

    kind: str
    by: str | None
    reason: str | None
    since: float | None


class PauseChange(Pause, kw_only=True):
    """A pause that has begun or ended, and the partitions and peers that have yet to confirm it."""

    paused: bool
    changed: bool
    missing: list[int]
    missing_peers: list[str]


class Pauses(Struct):
    """All pauses, oldest first."""

    pauses: list[Pause]


class NewPriority(Fields):
    """A run and its priority. A higher one goes first."""

    task: str
    priority: int


class PriorityChange(NewPriority, forbid_unknown_fields=False):
    """A run with its new and its previous priority."""

    previous: int


async def list_pauses(caller: Caller) -> Response:
    """Lists what is paused.

    The routes of the queue need a token for all runs.
    """
    return json_response({"pauses": await caller.client.paused()})


async def pause_work(caller: Caller, body: NewPause) -> Response:
    """Pauses a run, a skill, an actor, a subscription or a reaction in the whole mesh.

    The response has the keys of `mesh queue pause --json`.
    """
    with checking_arguments():
        return json_response(await caller.client.pause(**asdict(body)))


async def resume_work(caller: Caller, body: PauseTarget) -> Response:
    """Ends a pause."""
    with checking_arguments():
        return json_response(await caller.client.resume(**asdict(body)))


async def set_priority(caller: Caller, body: NewPriority) -> Response:
    """Changes the priority of an open run, and of its descendants that had the same priority."""
    with checking_arguments():
        return json_response(await caller.client.set_priority(body.task, body.priority))


OPERATIONS = (
    Operation("GET", "/v1/queue/paused", list_pauses, {200: Pauses}),
    Operation("POST", "/v1/queue/pause", pause_work, {200: PauseChange}, body=NewPause),
    Operation("POST", "/v1/queue/resume", resume_work, {200: PauseChange}, body=PauseTarget),
    Operation("POST", "/v1/queue/priority", set_priority, {200: PriorityChange}, body=NewPriority),
)
