"""The client's methods for those who take tasks from a queue, for coroutines."""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from mesh.client.calls.async_requests import AsyncRequests
from mesh.local.amounts import amounts_of
from mesh.local.errors import Refused
from mesh.local.options import labels as checked_labels
from mesh.local.options import milliseconds, typed
from mesh.local.parsing.durations import Duration, checked_seconds
from mesh.local.requests.work import USUAL_LEASE, WAIT_LIMIT_S, Work, lease_ms_of, queue_terms

RETRY_S, RETRY_PAUSE_S = 20.0, 0.2
"""For how long a request is repeated while its partition has no leader, and after what pause."""
PASSING = ("Unavailable", "OutcomeUnknown", "Busy")


class AsyncQueueCalls(AsyncRequests):
    """The methods of `AsyncClient` for queues. Tasks are added with `submit` or `call`."""

    async def add_queue(
        self,
        name: str,
        *,
        takers: str | Iterable[str] = (),
        lease: Duration = USUAL_LEASE,
        retries: int = 2,
        description: str = "",
        input_schema: Mapping[str, Any] | None = None,
        output_schema: Mapping[str, Any] | None = None,
    ) -> dict[str, Any]:
        """Declares a skill whose tasks wait until somebody takes them, or replaces its declaration.

        This is ``mesh queue add``. It needs no worker, and is not open to tokens.

        Args:
            name: The name under which callers submit its tasks.
            takers: The principals whose tokens may take them. A name may end with ``*``. Clients
                without a token always may.
            lease: How long a taker holds a task without renewing it.
            retries: How often a task is retried after a failure or a lapsed lease.
            description: A description for people.
            input_schema: A JSON Schema for the inputs.
            output_schema: A JSON Schema for the results.

        Returns:
            The queue as `queues` lists it, and the partitions that are ``missing`` it so far.

        Raises:
            Refused: An agent declares that name (``SkillConflict``), or a schema is not valid.
        """
        declared = await self._ask_work(
            "declare", queue=name, **queue_terms(takers, lease), retries=retries,
            description=description, input_schema=input_schema, output_schema=output_schema,
        )  # fmt: skip
        return dict(declared)

    async def queues(self) -> list[dict[str, Any]]:
        """Lists the queues. A token sees those from which it may take.

        Returns:
            Dicts of ``queue``, ``description``, ``takers``, ``lease_seconds`` and ``retries``.
        """
        return list(await self._ask_work("queues"))

    async def list_work(self, queue: str, *, limit: int = 20) -> dict[str, Any]:
        """Lists the first tasks of a queue that are ready, blocked and held.

        Args:
            queue: The queue's name.
            limit: The most tasks in each of the three lists, up to 100.

        Returns:
            The lists ``ready``, ``blocked`` and ``held``, their whole ``counts``, and the
            partitions that are ``missing``. A row has the ``task``, its ``input`` unless that is
            large or sensitive, its ``taker``, and what it ``waits_for``.
        """
        return dict(await self._ask_work("list", queue=queue, limit=limit))

    async def take(
        self,
        queue: str,
        *,
        taker: str = "taker",
        labels: str | Iterable[str] = (),
        wait: Duration = 0,
        lease: Duration | None = None,
        key: str | None = None,
    ) -> Work | None:
        """Takes the next ready task of a queue. Nobody else gets it while its lease lasts.

        Args:
            queue: The queue's name.
            taker: The name under which lists and histories show the taker.
            labels: What this taker is fit for. It gets only tasks that require no other labels.
            wait: How long to wait if no task is ready.
            lease: How long to hold the task without renewing. The default is the queue's.
            key: An idempotency key that others cannot guess. While the task is held, a take with
                the same `taker` and `key` returns it again.

        Returns:
            The task with its ticket, or None if none was ready in time. If some partitions did not
            answer, the logger ``mesh.client`` then warns of that.

        Raises:
            Refused: ``UnknownQueue``, or ``Forbidden`` if the queue does not name the token's
                principal. After ``OutcomeUnknown``, repeat the take with the same `key`.
        """
        ends = self._core.clock() + checked_seconds("wait", wait)
        wanted: dict[str, Any] = {"queue": queue, "labels": checked_labels(labels)}
        asked = {**wanted, "taker": taker, "key": key or os.urandom(16).hex()}
        if lease is not None:
            asked["lease_ms"] = lease_ms_of(lease)
        while (work := await self._ask_work("take", **asked)) is None:
            is_waiting = self._core.clock() < ends
            if not await self._await_work(wanted, ends):
                work = await self._take_once(asked) if key and is_waiting else None
                break
        return None if work is None else msgspec.convert(work, Work)

    async def _take_once(self, asked: dict[str, Any]) -> Any:
        """Returns the task that a take with the same key may have got during this one's wait."""
        try:
            return await self._send("work.take", asked)
        except Refused as error:
            return await self._ask_work("take", **asked) if error.outcome_unknown else None

    async def _await_work(self, wanted: dict[str, Any], ends: float) -> bool:
        answer: dict[str, Any] = {}
        while (left := ends - self._core.clock()) > 0:
            wait_ms = milliseconds(min(left, WAIT_LIMIT_S))
            if (answer := await self._ask_work("wait", **wanted, wait_ms=wait_ms))["ready"]:
                return True
        if not answer:
            with suppress(Refused):  # The peer answers from the look that it has just had.
                answer = await self._send("work.wait", wanted)
        if missing := answer.get("missing"):
            import logging  # A client starts faster without it.

            logging.getLogger("mesh.client").warning(
                "no task of %s was found, but the partitions %s did not answer, and may have some: "
                "take again later, or run `mesh doctor`", wanted["queue"], missing,
            )  # fmt: skip
        return False

    async def renew(
        self, ticket: Work | str, *, lease: Duration | None = None, progress: str = ""
    ) -> dict[str, Any]:
        """Lets the lease of a task that was taken run from now on.

        Args:
            ticket: What `take` has returned, or its `Work.ticket`.
            lease: The lease's new length. By default it keeps its length.
            progress: A note that lists and ``mesh why`` show.

        Returns:
            A dict with the ``task``, its ``queue``, its ``state`` and when its ``lease_ends``.

        Raises:
            Refused: The task was ``Cancelled`` or has passed its deadline, the lease has ended
                (``LeaseExpired``), another has taken the task or the attempt has ended
                (``TicketVoid``), or the ticket is not this principal's (``UnknownTicket``).
        """
        lease_ms = None if lease is None else lease_ms_of(lease)
        return await self._report("renew", ticket, None, lease_ms=lease_ms, progress=progress)

    async def finish(
        self, ticket: Work | str, result: Any = None, *, spent: Mapping[str, float] | None = None
    ) -> dict[str, Any]:
        """Gives a task its result. That works after a lapse too, until another takes the task.

        Args:
            ticket: As for `renew`.
            result: What the task's caller gets.
            spent: What the work has cost, such as ``{"usd": 0.4}``. The task's budgets are
                charged even if the report comes too late. A repeat charges only an increase.

        Returns:
            What `renew` returns.

        Raises:
            Refused: As for `renew`, or ``InvalidOutput``, after which the task is still held.
        """
        return await self._report("finish", ticket, spent, value=result)

    async def fail(
        self,
        ticket: Work | str,
        error: str = "",
        *,
        retry: bool = True,
        spent: Mapping[str, float] | None = None,
    ) -> dict[str, Any]:
        """Fails the attempt at a task, which uses a retry. It returns and raises as `renew` does.

        Args:
            ticket: As for `renew`.
            error: What went wrong, for the next taker and the caller, in up to 4,096 characters.
            retry: Whether another attempt could help. If not, the task fails at once.
            spent: As for `finish`.
        """
        return await self._report("fail", ticket, spent, error=error, retry=retry)

    async def give_back(
        self, ticket: Work | str, *, spent: Mapping[str, float] | None = None
    ) -> dict[str, Any]:
        """Puts a task back without using a retry. It returns and raises as `renew` does.

        Args:
            ticket: As for `renew`. If the ticket is lost, a client without a token can pass the
                task's id, which takes the task from whoever holds it.
            spent: As for `finish`.
        """
        if isinstance(ticket, str) and "." not in ticket and not self._core.token:
            ticket = await self._ticket_of(ticket)
        return await self._report("give_back", ticket, spent)

    async def _ticket_of(self, task: str) -> str:
        """Returns what stands for the ticket of a task's current take."""
        try:
            story = await self._send("why", {"task": task})
        except Refused as error:
            if error.kind in PASSING:
                raise
            text = f"{task[:100]!r} is neither a ticket nor the id of a task: check for a typo"
            raise Refused("UnknownTicket", text) from None
        last = story["history"][-1] if story["history"] else {}
        if story["state"] != "running" or not (last["lot"] or "").startswith("taken-"):
            text = f"no taker holds task {task}, so it cannot be given back: see `mesh why {task}`"
            raise Refused("UnknownTicket", text)
        return f"{story['task']}.{story['partition']}.{last['attempt']}.{last['lot']}"

    async def _report(
        self, verb: str, ticket: Work | str, spent: Mapping[str, float] | None, **arguments: Any
    ) -> dict[str, Any]:
        text = ticket.ticket if isinstance(ticket, Work) else typed("ticket", ticket, str)
        amounts = None if spent is None else amounts_of(spent)
        return dict(await self._ask_work(verb, ticket=text, spent=amounts, **arguments))

    async def _ask_work(self, verb: str, **arguments: Any) -> Any:
        """Sends a request, and repeats it during a failover, which is safe for all of them."""
        given = {name: value for name, value in arguments.items() if value is not None}
        ends, doubt = self._core.clock() + RETRY_S, None
        while True:
            try:
                return await self._send(f"work.{verb}", given)
            except Refused as error:
                doubt = error if error.outcome_unknown else doubt
                if error.kind not in PASSING:
                    raise
                if self._core.clock() >= ends:
                    raise (doubt or error) from None
            await self._sleep(RETRY_PAUSE_S)
