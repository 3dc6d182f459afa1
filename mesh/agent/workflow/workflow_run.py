"""One attempt at a workflow, from its history to its report, with its undo steps.

A workflow that may have undo steps says so by a step at the place `UNDO` that stays open. When the
run is cancelled or has failed for good, the custodian ends that step instead of the task. An
attempt that is under way then starts nothing new, lets its running functions finish, and suspends.
The next attempt replays the history, which registers the undo steps again, and runs them in reverse
order, each as a step below `UNDO`.
"""

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from mesh.agent.functions import Timeout
from mesh.agent.outcome import Cancelled, OutcomeUnknown
from mesh.agent.records.step_records import (
    AWAIT,
    BEGIN,
    CALL,
    CLOSE,
    NOTE,
    OPEN,
    ORDERING,
    RECEIVE,
    WITHDRAW,
)
from mesh.agent.workflow.forked_undo import SharedWork
from mesh.agent.workflow.step_positions import UNDO, is_added
from mesh.agent.workflow.step_runner import IN_VAIN_S, Journal
from mesh.agent.workflow.undo_functions import may_compensate
from mesh.local.errors import Refused
from mesh.local.ipc.codec import encode_value
from mesh.local.messages import KeptStep, WorkflowReport

LABEL = "undo steps"
COROUTINE_GRACE_S, THREAD_GRACE_S = 2.0, 10.0
"""How long a running step has to finish once the undo steps are due. A thread cannot be stopped."""
CHILD_GRACE_S = 3.0
"""How long a cancelled child has to stop. The leader waits for those that it knows to run on."""
STOPPED = ("cancelled", "expired")
QUIET_S = 2.0
"""A replay that waits for something that is no step is taken to be over after so long, once it
has read all of its history."""

Handler = Callable[[], Coroutine[Any, Any, Any]]
Undo = Callable[[], Awaitable[Any]]
"""Runs an undo step as the next step of its branch."""


class Compensated(NamedTuple):
    """What an attempt returns that ran the undo steps; `trouble` names those that failed."""

    trouble: str


class WorkflowRun:
    """Runs the handler of one attempt at a workflow."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._undos: list[Undo] = []
        self._is_compensating = False
        self._causes: list[str] = []
        self._objection = ""
        self._deferred = b""

    async def run(self, handler: Handler, function: Callable[..., Any]) -> Any:
        """Run the handler, or its undo steps where these are due."""
        journal = self._journal
        await journal.begin()
        if journal.has_ended(UNDO):
            self._is_compensating = True
            return await self._compensate(handler)
        if UNDO in journal.history.steps or (journal.job.workflow and may_compensate(function)):
            self._announce()
        try:
            value = await journal.scheduler.follow(handler())
        except BaseException as error:
            is_own = isinstance(error, Exception) and journal.scheduler.error is None
            if is_own:
                causes, self._objection = journal.causes.of(error)
                # An error that is not on record may not come again, and then these go on.
                spared = () if journal.causes.is_on_record(error) else journal.spare_abandoned()
                self._causes = [place for place in causes if place not in spared]
                await journal.finish_chores()
            journal.scheduler.close(Cancelled("the handler has ended with an error"))
            if journal.failure is not None and journal.failure is not error:
                raise journal.failure from None
            raise
        _stop_receiving(journal)
        self._deferred = journal.take_deferred()
        journal.scheduler.let_go()
        await journal.finish_chores()
        if journal.failure is not None:
            raise journal.failure
        journal.history.check_all_read()
        return value

    async def replay(
        self, handler: Handler, *, is_patient: bool = False
    ) -> tuple[Any, Exception | None] | None:
        """Take the handler through its history, without starting anything.

        With `is_patient` it waits for unread records even where all seems to stand still, because a
        task that the handler started by itself may yet ask for them.

        Returns:
            What it returned and what it raised; None where it waits for what is not on record.

        Raises:
            WorkflowChanged: the history was made by other code.
        """
        journal = self._journal
        scheduler, host = journal.scheduler, journal.host
        stop = host.parking.make_event()
        ends: list[tuple[Any, Exception | None]] = []

        def finish(activity: int) -> None:
            if activity == scheduler.activity:
                scheduler.close(Cancelled("the workflow has come to the end of its history"))
                stop.set()

        def stuck() -> None:
            has_unread = journal.history.has_unread
            may_go_on = scheduler.is_unwatched or scheduler.awaits_deadline
            if host.after is None or not (may_go_on or (is_patient and has_unread)):
                finish(scheduler.activity)
            else:
                seconds = IN_VAIN_S if has_unread else QUIET_S
                host.after(seconds, partial(finish, scheduler.activity))

        async def forward() -> None:
            end: tuple[Any, Exception | None]
            try:
                end = (await scheduler.follow(handler()), None)
            except Exception as error:  # noqa: BLE001  # It is handed to the caller.
                end = (None, error)
            if scheduler.error is None:
                ends.append(end)
                finish(scheduler.activity)

        scheduler.starts_work, scheduler.is_replay = False, True
        journal.on_stuck = stuck
        await host.run_all([forward], stop)
        failure, journal.failure = journal.failure, None
        if failure is not None and failure is journal.refusal:
            return None, failure  # The first run ended there, too.
        if failure is not None:
            raise failure
        return ends[0] if ends else None

    def report(self) -> WorkflowReport:
        """What the custodian is told with the end of this attempt."""
        journal = self._journal
        causes = journal.revived or self._causes
        return WorkflowReport(
            journal.history.warnings, causes, self._objection, self._is_compensating,
            recording_us=int(journal.recording_s * 1_000_000), deferred=self._deferred,
        )  # fmt: skip

    # Undo steps.

    def register(self, undo: Undo, call: partial[Any], undoes: str) -> None:
        """The handler registers an undo step, which makes this call and may name its step."""
        self._journal.check_open("ctx.compensate")
        self._journal.needs_withdrawal("ctx.compensate")
        self._undos.append(undo)
        if self._journal.shared_work is not None:
            self._journal.shared_work.register(undo, call, undoes, self._journal.branch)
        if self._journal.scheduler.starts_work:
            self._announce()

    def forget_undo_steps(self) -> None:
        """Drop the undo steps that are registered, because nothing is left for them to undo."""
        self._undos.clear()

    def _announce(self) -> None:
        """Tell the custodian that there may be undo steps, and listen for when they are due."""
        journal = self._journal
        if journal.may_be_undone:
            return
        journal.may_be_undone = True
        journal.on_ends = self._look_at_history
        if UNDO in journal.history.steps:
            journal.beside(self._listen)
        else:
            journal.chore(self._begin_listening)

    async def _begin_listening(self) -> None:
        journal = self._journal
        await journal.children.keep(journal.job, UNDO, BEGIN, LABEL)
        journal.beside(self._listen)

    async def _listen(self) -> None:
        journal = self._journal
        with suppress(Refused):  # The attempt has ended.
            await journal.children.keep(journal.job, UNDO, AWAIT, LABEL, on_read=journal.halt)
            self._wind_down()

    def _look_at_history(self) -> None:
        if self._journal.has_ended(UNDO):
            self._wind_down()

    def _wind_down(self) -> None:
        """The undo steps are due: start nothing more, and suspend once no function runs."""
        journal = self._journal
        scheduler, after = journal.scheduler, journal.host.after
        if not scheduler.starts_work or scheduler.error is not None:
            return

        def leave(unless: tuple[str, ...]) -> None:
            running = [wait for wait in scheduler.waits if wait.runs]
            if scheduler.error is not None or any(wait.runs in unless for wait in running):
                return
            for wait in running:
                journal.history.warn(_not_undone(wait.places[0]))
            scheduler.suspend((UNDO,))

        scheduler.starts_work = False
        journal.on_stuck = partial(leave, ("loop", "thread"))
        if after is not None:
            after(COROUTINE_GRACE_S, partial(leave, ("thread",)))
            after(THREAD_GRACE_S, partial(leave, ()))
        scheduler.dispatch()

    async def _compensate(self, handler: Handler) -> Compensated:
        journal = self._journal
        if children := list(journal.history.open_calls()):
            # They have been cancelled, and run their own undo steps first.
            journal.scheduler.suspend(children)
            assert journal.scheduler.error is not None, "it is suspended"
            await journal.host.checkpoint()
            raise journal.scheduler.error
        shared = SharedWork(journal.history, (journal.job.input, journal.job.state))
        journal.shared_work = shared if shared.places else None
        await self.replay(handler, is_patient=True)
        skipped = shared.skipped(self._undos) if shared.places else set()
        troubles: list[str] = []
        if unread := journal.history.unread():
            troubles.append(f"its undo steps may be incomplete, because {unread}")
            self._causes.append(f"{UNDO}.0")  # A redrive may find them, with the code put back.
        journal.begin_again()
        await self._let_stopped_work_end()
        try:
            troubles += await journal.scheduler.follow(self._undo_all(skipped))
            return Compensated("; ".join(troubles))
        finally:
            journal.scheduler.let_go()

    async def _let_stopped_work_end(self) -> None:
        """A function or a child that was told to stop may still run, and must not be overtaken."""
        history, host = self._journal.history, self._journal.host
        steps = history.steps
        if any(place.startswith(f"{UNDO}.") for place in steps):
            return
        # A function that an error of the handler cut short has no record.
        unfinished = sorted(self._journal.abandoned_functions - steps.keys())
        unfinished += [step.place for step in steps.values() if _is_unfinished_function(step)]
        for place in unfinished:
            history.warn(_not_undone(place))
        has_stopped = any(each.kind == CALL and each.state in STOPPED for each in steps.values())
        seconds = THREAD_GRACE_S if unfinished else CHILD_GRACE_S * has_stopped
        if seconds and self._undos and host.after is not None:
            over = host.parking.make_event()
            host.after(seconds, over.set)
            await over.wait()

    async def _undo_all(self, skipped: set[int]) -> list[str]:
        """Run the undo steps, the last first. One that fails does not keep the others back."""
        root = self._journal.scheduler.root
        root.place = f"{UNDO}."
        troubles: list[str] = []
        for index, undo in reversed(list(enumerate(self._undos))):
            if index in skipped:
                continue
            root.count = index
            try:
                await undo()
            except Exception as error:
                if self._journal.scheduler.error is not None:
                    raise
                troubles.append(f"the undo step {index + 1} failed: {error}")
                if not isinstance(error, OutcomeUnknown):
                    self._causes += self._journal.causes.of(error)[0] or [f"{UNDO}.{index + 1}"]
        return troubles


def _is_unfinished_function(step: KeptStep) -> bool:
    """Whether a function had begun, and the workflow went on without knowing what it did."""
    is_own = (
        step.place == UNDO or is_added(step.place) or step.label in ("now", "budget", *ORDERING)
    )
    if is_own or step.kind not in (NOTE, BEGIN):
        return False
    return (
        step.is_withdrawn
        or step.state == OPEN
        or step.error_kind in (Timeout.__name__, OutcomeUnknown.__name__)
    )


def _not_undone(place: str) -> str:
    return (
        f"the step at place {place} had not ended when the undo steps began, or was given up "
        "while it ran, so what it did may not be undone"
    )


def _stop_receiving(journal: Journal) -> None:
    """Withdraw the receives that a handler has left behind, which would swallow a message each."""

    async def withdraw(place: str, kind: str, label: str) -> None:
        await journal.children.keep(journal.job, place, WITHDRAW, label, encode_value((kind, ())))

    for wait in journal.scheduler.waits if journal.job.workflow is not None else ():
        if wait.withdraws is not None and wait.withdraws[0] in (RECEIVE, CLOSE):
            journal.chore(partial(withdraw, wait.places[0], *wait.withdraws))
