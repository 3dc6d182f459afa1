"""Stands between a restricted worker and the peer's services, as `guard` does for a caller.

Its calls and requests go through the rules for callers' tokens, and reach the services on a
`TokenLink`. `mesh.local.verbs` says which it may send at all. It may read the blobs that it has put
or has been sent a reference to, and can refer to no others. Its messages keep their order.
"""

from collections import deque
from collections.abc import Iterable
from functools import partial
from typing import Any, Protocol

import msgspec

from mesh.agent.context.own_entry import source_for
from mesh.definitions.topic_format import SeenEntry
from mesh.local import messages as local
from mesh.local.ipc.codec import WITHDRAW
from mesh.local.verbs import Sender
from mesh.runtime.access import blobs, board, chains, runs, verbs
from mesh.runtime.access.guard import Gate
from mesh.runtime.access.requests import Access, Caller, Request, Services, forbidden
from mesh.runtime.access.scopes import scoped
from mesh.runtime.access.submissions import require_skill, require_voting_skill
from mesh.runtime.access.tokens import TokenUse
from mesh.runtime.access.worker_rights import require_poster, restricted_call
from mesh.runtime.local_server.tasks.outcomes import RETRY_S
from mesh.runtime.local_server.token_link import ClientConnection, TokenLink
from mesh.runtime.log import get_logger
from protocols.blackboard.log.ops import Turn
from protocols.errors import Refused
from protocols.tasks.lifecycle.submission import KEY_LIMIT
from protocols.wire import encode

READABLE_LIMIT = 16_384
"""How many readable blobs a link remembers. For others, the principal's partition is asked."""
WITH_VALUES = (local.Submit, local.Keep, local.Part, local.Ended)
"""The messages whose values others read. Requests have their own checks."""


class Attempts(Protocol):
    """The attempts that a remote worker is running; see `mesh.runtime.remote.guard`."""

    def job(self, number: int) -> local.LocalJob | None:
        """Return the worker's running job with this number, or None."""

    def is_own(self, task: str) -> bool:
        """Return whether the worker runs a task, or waits for it as a child."""

    def fail(self, message: local.Part | local.Ended, refused: Refused) -> None:
        """Make the attempts that `message` reports on fail with `refused`, whatever they report."""


class WorkerConnection(ClientConnection, Protocol):
    """The connection to a remote worker, with the checks that apply to every worker."""

    def allowed(self, message: local.LocalMessage) -> local.LocalMessage | None:
        """Return a message if any worker may send it. Otherwise answer it and return None."""


class WorkerServices(Services, Protocol):
    """The peer's server as a worker's gate sees it, which does not check rights."""

    def receive(self, link: Any, message: local.LocalMessage, /) -> None:
        """Handle a worker's request, or its report about itself or its attempts."""

    def tell_more(self, link: TokenLink, /) -> None:
        """Send the task results that were held back, now that the worker has caught up."""


class WorkerRequest(Request):
    """A request of a restricted worker's handler, which is checked against the worker's token."""

    def __init__(self, caller: Caller, attempts: Attempts, job: local.LocalJob | None) -> None:
        super().__init__(caller)
        self.attempts = attempts
        self.job = job
        self.job_number = 0 if job is None else job.job


def _of_worker(request: Request) -> tuple[Attempts, local.LocalJob]:
    assert isinstance(request, WorkerRequest), "only workers have these rules"
    if request.job is None or request.job.job < 0:
        raise forbidden(f"use {request.verb} outside an attempt", "name a running `job`")
    return request.attempts, request.job


def _turn_of(job: local.LocalJob) -> Turn | None:
    """Return how a job numbers its writes, if it is a reaction's or below one."""
    if job.event is not None and job.event.change is not None:
        return Turn(source_for(job.event), job.event.change.turn, False)
    seen = SeenEntry.read(job.own_entry)
    return None if seen is None else Turn(seen.source, seen.turn, False)


async def _write(request: Request) -> Any:
    return await board.write(request, _turn_of(_of_worker(request)[1]))


async def _post(request: Request) -> Any:
    _of_worker(request)
    request.arguments["poster"] = request.grant.principal
    return await chains.post(request)


async def _follow(request: Request) -> Any:
    require_poster(request.grant, request.argument("chain", str))
    user = {"user": request.caller.link.user} if request.verb == "chain.cancel" else {}
    return chains.shown(await request.pass_on(**user), request.grant)


async def _publish(request: Request) -> Any:
    _of_worker(request)
    return await verbs.CHECKS["publish"](request)


async def _contribute(request: Request) -> Any:
    """Contribute a part to the entry of the worker's job, which `check_job` has allowed."""
    if (event := _of_worker(request)[1].event) is None or event.change is None:
        raise forbidden("contribute a part", "it may do so only for the entry of its own reaction")
    if not request.grant.may_contribute(name := request.argument("name", str)):
        advice = f"use a token that was created with --parts {name[:64]}"
        raise forbidden(f"contribute the part {name[:64]!r}", advice)
    request.caller.use.charge(1)
    return await request.pass_on(principal=request.grant.principal)


async def _send(request: Request) -> Any:
    if not _of_worker(request)[0].is_own(request.argument("task", str)):
        try:
            return await runs.send(request)
        except Refused as refused:
            if refused.kind != "UnknownTask":
                raise
            advice = (
                "it may send only to its own tasks and their open calls, and to its principal's"
            )
            raise forbidden("send to this task", advice) from None
    key = scoped(request.grant.principal, request.argument("key", str, ""), KEY_LIMIT)
    return await request.pass_on(key=key)


async def _feedback(request: Request) -> Any:
    """Score a call of the worker's attempt or a task that it sees, under one principal."""
    job = _of_worker(request)[1]
    row = await request.ask("task", {"task": request.argument("task", str)})
    if row["parent"] != job.task:
        return await runs.feedback(request)
    request.caller.use.charge(1)
    return await request.pass_on(principal=request.grant.principal)


async def _scores(request: Request) -> Any:
    for author in request.argument("authors", list[str]):
        require_skill(request.grant, author)
    return await request.pass_on()


async def _panel(request: Request) -> Any:
    require_skill(request.grant, request.argument("skill", str))
    return await request.pass_on()


async def _decide(request: Request) -> Any:
    _of_worker(request)
    require_skill(request.grant, request.argument("skill", str))
    require_voting_skill(request)
    return await _read(request)


async def _read(request: Request) -> Any:
    answer = await request.ask_raw(request.verb, request.arguments)
    await blobs.hand_over(request.caller, answer)
    return answer


CHECKS: dict[str, verbs.Check] = {
    **{name: check for name, check in verbs.CHECKS.items() if name.startswith(("board.", "blob."))},
    "board.write": _write,
    "publish": _publish,
    "contribute": _contribute,
    "send": _send,
    "feedback": _feedback,
    "scores": _scores,
    "panel": _panel,
    "chain.post": _post,
    "chain.wait": _follow,
    "chain.cancel": _follow,
    "chain.catch-up": _read,
    "decide": _decide,
    # The guard of every worker allows these only for its children, and for the runs it replays.
    "parts": _read,
    "export": _read,
}
RULES = verbs.rules_for(Sender.RESTRICTED, CHECKS)


class WorkerGate(Gate):
    """Restricts one worker to what its token grants."""

    def __init__(
        self,
        access: Access,
        services: WorkerServices,
        use: TokenUse,
        connection: WorkerConnection,
        attempts: Attempts,
    ) -> None:
        super().__init__(access, services, connection)
        self._server, self._worker, self._attempts = services, connection, attempts
        self.link = TokenLink(connection, use.grant, self._take_reply)
        self.caller = self._caller = Caller(access, services, use, self.link)
        self._readable = self._caller.readable
        self._waiting: deque[tuple[local.LocalMessage, int]] = deque()
        """The messages that wait for the check of their blobs, or of an earlier one's."""

    def confirmed(self, use: TokenUse) -> None:
        """Switch to a fresh confirmation of the worker's token, after the previous one lapsed.

        That happens when the token's partition does not answer for a while.
        """
        self._caller.use = use

    def close(self) -> None:
        """Close the worker's link to the services, which then drop its requests under way."""
        self.link.closed = True
        self._services.forget(self.link)

    # From the worker.

    def receive(self, message: local.LocalMessage) -> None:
        """Check a worker's message against its token, and pass it on in order or refuse it."""
        if isinstance(message, local.Ended) and len(message.ends) > 1:
            for end in message.ends:  # One result must not fail the others.
                self.receive(local.Ended(ends=[end]))
        elif not (self._waiting or self._unchecked_blobs(message)):
            self._dispatch(message)
        else:
            try:
                self._waiting.append((message, self._hold(message)))
            except Refused as refused:
                self._refuse(0, refused)  # That ends the link: nothing may overtake the others.
                return
            if len(self._waiting) == 1:
                self._spawn(self._dispatch_in_order)

    def _unchecked_blobs(self, message: local.LocalMessage) -> list[str]:
        if not isinstance(message, WITH_VALUES):
            return []
        found = blobs.references_in([msgspec.Raw(encode(message))])
        if len(found) > blobs.REFERENCES_LIMIT:
            return found  # These are not all, so the check refuses them.
        return [blob for blob in found if blob not in self._readable]

    async def _dispatch_in_order(self) -> None:
        while self._waiting:
            message, size = self._waiting[0]
            try:
                await self._check_and_dispatch(message)
            except Exception as error:  # noqa: BLE001  # A worker must not be able to end the peer.
                get_logger("mesh.workers").warning("worker-message-failed", error=repr(error))
                self.link.close()
            self._waiting.popleft()
            self._release(size)
            self._services.flush()

    async def _require_readable(self, references: list[str]) -> None:
        """Wait through a failover, because a result cannot be sent again."""
        while not self.link.closed:
            try:
                await blobs.require_readable(self._caller, references)
            except Refused as refused:
                if refused.kind in ("UnknownBlob", "TooLarge"):
                    raise
                await self._access.waits.sleep(RETRY_S)
            else:
                self._remember(references)
                return

    async def _check_and_dispatch(self, message: local.LocalMessage) -> None:
        try:
            await self._require_readable(self._unchecked_blobs(message))
        except Refused as refused:
            if not isinstance(message, local.Part | local.Ended):
                self._refuse(getattr(message, "request", 0), refused)
                return
            self._attempts.fail(message, refused)
        self._dispatch(message)

    def _dispatch(self, sent: local.LocalMessage) -> None:
        is_closed = self.link.closed or self._worker.closed
        if is_closed or (message := self._worker.allowed(sent)) is None:
            return
        caller = self._caller
        try:
            if isinstance(message, local.Submit):
                self._pass_on(caller, restricted_call(caller.grant, message))
            elif not isinstance(message, local.Ask):
                self._server.receive(self._worker, message)
            elif message.verb == WITHDRAW:
                self._withdraw(message)
            else:
                request = WorkerRequest(caller, self._attempts, self._attempts.job(message.job))
                self._begin(request, message, partial(verbs.answer, rules=RULES))
        except Refused as refused:
            self._refuse(getattr(message, "request", 0), refused)

    # To the worker.

    def caught_up(self) -> None:
        """Send held-back results of calls, now that the worker has read what it was sent."""
        self._server.tell_more(self.link)

    def sending(self, message: local.LocalMessage) -> None:
        """Grant the worker access to the blobs that a message on its way to it refers to.

        The grant is recorded in the background, so the message is not delayed.
        """
        values = _values_in(message)
        found = blobs.references_given(values)
        if isinstance(message, local.Run | local.Brought):
            snapshots = [job.workflow.memory for job in message.jobs if job.workflow is not None]
            found += blobs.references_in(map(msgspec.Raw, filter(None, snapshots)))
        if new := [blob for blob in found if blob not in self._readable]:
            self._remember(new)
            self._spawn(partial(blobs.allow, self._caller, new))

    def _remember(self, references: Iterable[str]) -> None:
        self._readable.update(dict.fromkeys(references))
        while len(self._readable) > READABLE_LIMIT:
            self._readable.popitem(last=False)

    def _take_reply(self, reply: Any) -> None:
        if isinstance(reply, local.Settled):
            self._connection.send(reply)
        else:
            self._caller.replies.pop(reply.request, lambda _: None)(reply)


def _values_in(message: local.LocalMessage) -> list[msgspec.Raw]:
    match message:
        case local.Run() | local.Brought():
            return [value for job in message.jobs for value in (job.input, job.state)]
        case local.Settled():
            return [task.value for task in message.tasks]
        case local.Kept():
            return [step.value for step in message.steps]
    return []
