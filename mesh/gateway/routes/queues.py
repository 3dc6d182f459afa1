"""Lists queues, takes their tasks, and reports on them. A queue must name the token's principal."""

from typing import Annotated, Any

from msgspec import Meta, Struct, field
from starlette.responses import Response

from mesh.definitions.limits import LEASE_LEAST_MS, LEASE_MOST_MS, WORK_LISTED_LIMIT
from mesh.gateway.auth import Caller
from mesh.gateway.operations import KEY, Fields, Operation, checking_arguments, key_of
from mesh.gateway.problems import json_response
from mesh.local.requests.work import WAIT_LIMIT_S, Work

Lease = Annotated[
    float, Meta(ge=LEASE_LEAST_MS // 1000, le=LEASE_MOST_MS // 1000, description="In seconds.")
]


class Queue(Struct):
    """A skill whose tasks wait until somebody takes them."""

    queue: str
    description: str
    takers: list[str]
    lease_seconds: float
    retries: int


class Queues(Struct):
    """The queues from which the token may take."""

    queues: list[Queue]


class WorkQuery(Fields):
    """How many tasks to list in each state."""

    limit: Annotated[int, Meta(ge=0, le=WORK_LISTED_LIMIT)] = 20


class WorkList(Struct):
    """The first tasks of a queue in each state. The `missing` partitions are not counted."""

    queue: str
    counts: dict[str, int]
    ready: list[dict[str, Any]]
    blocked: list[dict[str, Any]]
    held: list[dict[str, Any]]
    missing: list[int]


class WantedWork(Fields):
    """A queue, the taker's name and labels, and the seconds to wait for a task."""

    queue: str
    taker: str = "http"
    labels: list[str] = field(default_factory=list)
    wait: Annotated[float, Meta(ge=0, le=WAIT_LIMIT_S)] = 0
    lease: Lease | None = None


class TakenWork(Struct):
    """The task that was taken, or null if none was ready."""

    work: Work | None


class WorkRenewal(Fields):
    """A ticket, the new length of its lease, and a note on the progress."""

    ticket: str
    lease: Lease | None = None
    progress: str = ""


class ReturnedWork(Fields):
    """A ticket, and what its attempt has cost in `usd` and `tokens`."""

    ticket: str
    spent: dict[str, float] | None = None


class FinishedWork(ReturnedWork):
    """A ticket, and its task's result."""

    result: Any = None


class FailedWork(ReturnedWork):
    """A ticket, what went wrong, and whether another attempt could help."""

    error: str = ""
    retry: bool = True


class WorkState(Struct):
    """A task after a report. `lease_ends` is in seconds since 1970, while it is held."""

    task: str
    queue: str
    state: str
    lease_ends: float | None


async def list_queues(caller: Caller) -> Response:
    """Lists the queues from which the token may take."""
    return json_response({"queues": await caller.client.queues()})


async def list_work(caller: Caller, queue: str, query: WorkQuery) -> Response:
    """Lists the first tasks of a queue that are ready, blocked and held."""
    return json_response(await caller.client.list_work(queue, limit=query.limit))


async def take_work(caller: Caller, body: WantedWork) -> Response:
    """Takes the next ready task of a queue.

    Send an `Idempotency-Key` that others cannot guess. While the task is held, a repeat with the
    same key and `taker` returns it again.
    """
    with checking_arguments():
        work = await caller.client.take(
            body.queue, taker=body.taker, labels=body.labels, wait=body.wait, lease=body.lease,
            key=key_of(caller.request),
        )  # fmt: skip
    return json_response(TakenWork(work))


async def renew_work(caller: Caller, body: WorkRenewal) -> Response:
    """Lets the lease of a task run from now on.

    This and the three routes below are safe to repeat. They answer 409 `Cancelled`, `LeaseExpired`
    or `TicketVoid` if the taker should stop.
    """
    told = await caller.client.renew(body.ticket, lease=body.lease, progress=body.progress)
    return json_response(told)


async def finish_work(caller: Caller, body: FinishedWork) -> Response:
    """Gives a task its result. After 422 `InvalidOutput`, the task is still held."""
    with checking_arguments():
        return json_response(await caller.client.finish(body.ticket, body.result, spent=body.spent))


async def fail_work(caller: Caller, body: FailedWork) -> Response:
    """Fails the attempt at a task, which uses a retry."""
    with checking_arguments():
        told = await caller.client.fail(body.ticket, body.error, retry=body.retry, spent=body.spent)
    return json_response(told)


async def give_back_work(caller: Caller, body: ReturnedWork) -> Response:
    """Puts a task back into its queue, without using a retry."""
    with checking_arguments():
        return json_response(await caller.client.give_back(body.ticket, spent=body.spent))


_STATE = {200: WorkState}
OPERATIONS = (
    Operation("GET", "/v1/work/queues", list_queues, {200: Queues}),
    Operation("GET", "/v1/work/queues/{queue:path}", list_work, {200: WorkList}, query=WorkQuery),
    Operation(
        "POST", "/v1/work/take", take_work, {200: TakenWork}, body=WantedWork, headers=(KEY,)
    ),
    Operation("POST", "/v1/work/renew", renew_work, _STATE, body=WorkRenewal),
    Operation("POST", "/v1/work/finish", finish_work, _STATE, body=FinishedWork),
    Operation("POST", "/v1/work/fail", fail_work, _STATE, body=FailedWork),
    Operation("POST", "/v1/work/give-back", give_back_work, _STATE, body=ReturnedWork),
)
