"""Asks leaders to record the children and other steps of this peer's jobs.

A request goes to the leader of the job's task, and is repeated until it is answered. That is
safe, because each place in a task's history holds one step, however often it is requested. Nothing
here is stored on disk: a new attempt requests the same places again. See docs/design/workflows.md.

Invariants:
    requests-end-with-their-attempt: no request is sent, and no answer is awaited, for an attempt
        that has ended or is being stopped.
"""

import hashlib
from collections import OrderedDict
from heapq import heappop, heappush
from typing import Any

import msgspec

from mesh.definitions.limits import NotAValue, check_value
from mesh.definitions.quantities import size_text
from protocols.board_view import BoardView
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.signals import MemberUp
from protocols.tasks.bounds import BookingWanted, Report
from protocols.tasks.causes import after_message, chains_in
from protocols.tasks.commands import KeepStep, RecallSteps, SubmitTasks, TaskSpec
from protocols.tasks.events import (
    ChildrenAccepted,
    ChildrenSettled,
    Settled,
    StepAnswered,
    StepsRecalled,
    SubmissionRefused,
)
from protocols.tasks.lifecycle.submission import InputRefused
from protocols.tasks.messages import (
    ACQUIRE,
    ANEW,
    ASK,
    AWAIT,
    AWAY,
    BATCH_LIMIT,
    BEGIN,
    CALL,
    CLOSE,
    DONE,
    INPUT_LIMIT,
    LIMIT,
    MEMORY,
    NIL,
    NOTE,
    OPEN,
    PEEK,
    RECEIVE,
    RELEASE,
    REST,
    SLEEP,
    SPEND,
    STEER,
    STEP_KINDS,
    WARN,
    WITHDRAW,
    HistoryWanted,
    Noted,
    Operations,
    Question,
    Step,
    StepsTold,
    StepsWanted,
    StepTold,
    Withdrawal,
)
from protocols.tasks.options import Call, call_of
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER, TaskParameters
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.result_watches import ResultWatches
from protocols.tasks.worker.jobs import HeldJob
from protocols.tasks.worker.replaced_entries import is_read_late
from protocols.wire import CountField, TextField, encode

REQUESTS_LIMIT = 8192
"""The maximum number of unanswered requests, over all attempts at this peer."""
REQUESTS_BYTES = 64 * 1024 * 1024
"""The maximum total size of the requests."""
SUBMITTED_BYTES = 12 * 1024 * 1024
"""The maximum size of the inputs in one request, which is sent as one message."""
WAITING_LIMIT = 50_000
"""The maximum number of recorded steps of one attempt that have not ended."""
OVER_LIMIT = 4096
"""How many stopped or failed attempts are remembered, so that further submissions from their
threads are refused."""
LOOK_MOST_NS = 64 * 1_000_000_000
"""The longest interval between polls for an open step whose end has not been reported."""
BUSY_RETRY_NS = 100 * MILLISECOND_NS
UNKNOWN_STEP = "UnknownStep"
BODY_LEVELS = 2
"""The levels of nesting that a step's body adds around a value."""
LIKENESS_BYTES = 10
FINISHED = ("ok", AWAY, ANEW)
"""The statuses of attempts that did not fail. The work that they started continues."""
STOPPED = "Stopped"
"""The kind of refusal for a step of an attempt that has ended here or is being stopped."""

_BODIES: dict[str, msgspec.msgpack.Decoder[Any]] = {
    CALL: msgspec.msgpack.Decoder(Call),
    NOTE: msgspec.msgpack.Decoder(Noted),
    ASK: msgspec.msgpack.Decoder(Question),
    SLEEP: msgspec.msgpack.Decoder(CountField),
    RECEIVE: msgspec.msgpack.Decoder(CountField),
    REST: msgspec.msgpack.Decoder(CountField | bool),
    SPEND: msgspec.msgpack.Decoder(Report),
    LIMIT: msgspec.msgpack.Decoder(BookingWanted),
    WARN: msgspec.msgpack.Decoder(TextField),
    WITHDRAW: msgspec.msgpack.Decoder(Withdrawal),
    **dict.fromkeys((MEMORY, PEEK), msgspec.msgpack.Decoder(Operations)),
    **dict.fromkeys((CLOSE, RELEASE, ACQUIRE, STEER), msgspec.msgpack.Decoder(None)),
}
_step = msgspec.msgpack.Decoder(Step)


class _Request:
    """A request to a leader, made for the local `command` with the number `command_number`."""

    __slots__ = ("command", "command_number", "counted", "message", "next_at", "pause", "size")

    def __init__(
        self,
        command: type[msgspec.Struct],
        command_number: int,
        message: StepsWanted | HistoryWanted,
        size: int,
        counted: tuple[tuple[str, int], ...],
    ) -> None:
        self.command = command
        self.command_number = command_number
        self.message = message
        self.size = size
        self.counted = counted
        """The places that were numbered for this request, as pairs of digest and number."""
        self.next_at = 0
        self.pause = 0


class _Attempt:
    """One attempt at this peer, and its requests to its leader."""

    __slots__ = (
        "asked",
        "children",
        "counts",
        "held",
        "is_disowned",
        "key",
        "leader",
        "look_at",
        "origin",
        "pause",
        "reports_writes",
        "spare",
        "traced",
        "waiting",
        "worker_version",
    )  # fmt: skip

    def __init__(self, job: HeldJob) -> None:
        self.leader, self.origin = job.leader, job.origin
        self.held, self.key = job, job.key
        self.reports_writes = job.job is not None and (
            bool(chains_in(job.job.cause)) or is_read_late(job.job)
        )
        self.is_disowned = False
        self.worker_version: int | None = None
        self.asked: dict[int, _Request] = {}
        self.waiting: dict[str, list[_Request]] = {}
        """The places of recorded steps that are open, with the requests that await their end."""
        self.children: list[tuple[str, int]] = []
        """The children that had not ended when the leader accepted them, with their serials."""
        self.traced: list[str] = []
        """The same children, if a voter awaits this attempt."""
        self.counts: dict[str, int] = {}
        """How many equal calls the attempt has made, by their digest."""
        self.spare: dict[str, list[int]] = {}
        """The numbers of refused calls, which the next equal calls reuse."""
        self.look_at = NEVER
        self.pause = 0


class StepClient(Part):
    """The requests that the attempts at this peer send to their leaders."""

    def __init__(
        self,
        boot: int,
        parameters: TaskParameters,
        outbox: TaskOutbox,
        watches: ResultWatches,
        board: BoardView | None = None,
    ) -> None:
        self._board = board
        self._parameters = parameters
        self._outbox = outbox
        self._watches = watches
        # Numbers keep growing over restarts, so that a late answer matches no new request.
        self._counter = boot << 32
        self._attempts: dict[tuple[bytes, str, int], _Attempt] = {}
        self._over: OrderedDict[tuple[str, int], int] = OrderedDict()
        self._count = 0
        self._bytes = 0
        self._due = NEVER

    # Requests from handlers.

    def submit(self, job: HeldJob, command: SubmitTasks, now: int) -> None:
        """Ask a job's leader to accept the child tasks that its handler calls.

        The answer is `ChildrenAccepted` or `SubmissionRefused`. The children's ends are reported as
        `ChildrenSettled`.

        Raises:
            Refused: Nothing has changed.
        """
        specs = command.tasks
        if len(specs) > BATCH_LIMIT:
            raise Refused(
                "TooLarge",
                f"{len(specs)} calls are too many for one submission; submit at most {BATCH_LIMIT}",
            )
        size = sum([len(spec.input) + len(spec.sensitive) for spec in specs])
        if size > SUBMITTED_BYTES:
            raise Refused(
                "TooLarge",
                f"the inputs total {size_text(size)}, which is too much at once; submit fewer "
                "together",
            )
        self._check_room(job, size)
        if self._watches.is_full:
            raise Refused(
                "Busy",
                "this peer is waiting for too many tasks: try again when some have ended",
                BUSY_RETRY_NS,
            )
        calls = [_call_of(index, spec) for index, spec in enumerate(specs)]
        attempt = self._attempt_of(job)
        job.vector = job.passed_on()
        steps: list[Step] = []
        counted: list[tuple[str, int]] = []
        for spec, call in zip(specs, calls, strict=True):
            place = spec.place
            if not place:
                # Fresh calls are counted separately, or they would take the numbers of others.
                stem = _likeness(f"{CALL}!" if spec.fresh else CALL, spec.skill, call)
                number = _count(attempt, stem)
                counted.append((stem, number))
                place = f"~{stem}.{number}"
            if spec.fresh:
                place += f"!{job.key[1]}"
            body = msgspec.Raw(encode(call))
            steps.append(Step(place, CALL, spec.skill, body, spec.fingerprint))
        self._want(attempt, command, tuple(steps), size, tuple(counted), now)

    def keep(self, job: HeldJob, command: KeepStep, now: int) -> None:
        """Ask a job's leader to record a step that is not a call. The answer is `StepAnswered`.

        Raises:
            Refused: The step cannot be recorded. Nothing has changed.
        """
        step = _checked(command.step)
        self._check_room(job, len(step.body))
        attempt = self._attempt_of(job)
        if len(attempt.waiting) >= WAITING_LIMIT:
            raise Refused(
                "TooLong",
                f"this task already has {WAITING_LIMIT} waiting steps, which is the limit",
            )
        counted: tuple[tuple[str, int], ...] = ()
        if not step.place:
            stem = _likeness(step.kind, step.label, step.body)
            counted = ((stem, _count(attempt, stem)),)
            step = msgspec.structs.replace(step, place=f"~{stem}.{counted[0][1]}")
        self._want(attempt, command, (step,), len(step.body), counted, now)

    def recall(self, job: HeldJob, command: RecallSteps, now: int) -> None:
        """Ask a job's leader for the recorded steps. The answer is `StepsRecalled`.

        Raises:
            Refused: Too many requests are pending, or the attempt is being stopped.
        """
        self._check_room(job, 0)
        attempt = self._attempt_of(job)
        self._counter += 1
        message = HistoryWanted(
            *job.key,
            self._counter,
            max(0, command.after),
            command.only_ended,
            attempt.worker_version,
        )
        self._send(attempt, _Request(RecallSteps, command.request, message, 0, ()), now)

    def _check_room(self, job: HeldJob, size: int) -> None:
        if job.is_stopped:
            raise Refused(STOPPED, "the handler that made this request is being stopped")
        if self._count >= REQUESTS_LIMIT or self._bytes + size > REQUESTS_BYTES:
            text = f"{self._count} requests to other peers are already waiting for an answer"
            raise Refused("Busy", text, BUSY_RETRY_NS)

    def _attempt_of(self, job: HeldJob) -> _Attempt:
        key = (job.leader, *job.key)
        attempt = self._attempts.get(key)
        if attempt is None:
            attempt = self._attempts[key] = _Attempt(job)
        if job.worker_version is not None:
            attempt.worker_version = job.worker_version
        return attempt

    def _want(
        self,
        attempt: _Attempt,
        command: SubmitTasks | KeepStep,
        steps: tuple[Step, ...],
        size: int,
        counted: tuple[tuple[str, int], ...],
        now: int,
    ) -> None:
        self._counter += 1
        # A replay skips no write for a report of spending, which would need a commit to store them.
        reports_writes = attempt.reports_writes and any(step.kind != SPEND for step in steps)
        writes = self._board.own_writes() if reports_writes and self._board else b""
        message = StepsWanted(*attempt.key, self._counter, steps, attempt.worker_version, writes)
        held = attempt.held
        if held.vector != held.told_vector or held.lapse:
            message = msgspec.structs.replace(message, vector=held.vector, lapse=held.lapse)
        if held.sources:
            message = msgspec.structs.replace(message, sources=held.sources)
        if isinstance(command, SubmitTasks) and command.actors is not None:
            budget = command.tasks[0].token_budget
            message = msgspec.structs.replace(message, actors=command.actors, token_budget=budget)
        self._send(attempt, _Request(type(command), command.request, message, size, counted), now)

    def _send(self, attempt: _Attempt, request: _Request, now: int) -> None:
        attempt.asked[request.message.number] = request
        self._count += 1
        self._bytes += request.size
        request.pause = self._parameters.resend_first_ns
        request.next_at = now + request.pause
        self._due = min(self._due, request.next_at)
        # The request depends on no record of this peer, so it need not wait for the disk.
        self._outbox.send(attempt.leader, request.message, prompt=True)

    # Answers from leaders.

    def told(self, link: bytes, message: StepsTold, now: int) -> None:
        """Handle a leader's answer, or its notice that steps have ended."""
        attempt = self._attempts.get((link, message.task, message.attempt))
        if attempt is None:
            return
        _hear(attempt.held, message.steps)
        if message.sources:
            attempt.held.rely(message.sources)
        if message.vector:
            attempt.held.told_vector = message.vector
            attempt.held.depend(message.vector)
        if not message.number:
            self._ended(attempt, message.steps)
            if message.refusal == UNKNOWN_STEP:
                self._say_whole(attempt, now)
            return
        request = attempt.asked.pop(message.number, None)
        if request is None:
            return
        self._forget(request)
        if message.refusal:
            attempt.is_disowned |= message.refusal == "Superseded"
            for stem, number in request.counted:
                heappush(attempt.spare.setdefault(stem, []), number)
            self._refuse(request, message)
        elif request.command is RecallSteps:
            self._outbox.emit(StepsRecalled(request.command_number, message.steps, message.left))
        else:
            assert isinstance(request.message, StepsWanted), "only a history is asked for otherwise"
            self._answer(attempt, request, request.message, message, now)

    def _answer(
        self, attempt: _Attempt, request: _Request, asked: StepsWanted, told: StepsTold, now: int
    ) -> None:
        by_place = {step.place: step for step in told.steps}
        steps = [by_place.get(step.place) for step in asked.steps]
        answered = [step for step in steps if step is not None]
        is_whole = len(answered) == len(steps)
        if request.command is SubmitTasks:
            is_whole = is_whole and all(step.task for step in answered)
        if not is_whole:
            self._outbox.blame(attempt.leader, "an answer without the steps that were asked for")
            missing = msgspec.structs.replace(
                told,
                refusal="BadAnswer",
                message=("the task's leader did not report the outcome of the step"),
            )
            self._refuse(request, missing)
        elif request.command is SubmitTasks:
            self._accepted(attempt, request, answered, now)
        else:
            (step,) = answered
            if step.state == OPEN and asked.steps[0].kind != BEGIN:
                attempt.waiting.setdefault(step.place, []).append(request)
                self._bytes += request.size
                self._look_later(attempt, now, self._parameters.resend_most_ns)
            else:
                self._outbox.emit(StepAnswered(request.command_number, step))

    def _accepted(
        self, attempt: _Attempt, request: _Request, steps: list[StepTold], now: int
    ) -> None:
        tasks = tuple([step.task for step in steps])
        self._outbox.emit(ChildrenAccepted(request.command_number, tasks, attempt.origin))
        is_open = [step.task for step in steps if step.state == OPEN]
        if is_open:
            self._watches.add(attempt.origin, is_open, attempt.leader, now, is_known=True)
            attempt.children += self._watches.for_attempt(is_open, attempt.held.depend)
            if attempt.held.sources:
                attempt.traced += is_open
                self._watches.trace(is_open, attempt.held.rely)
        if len(is_open) < len(steps):
            ended = [child_of(step) for step in steps if step.state != OPEN]
            self._outbox.emit(ChildrenSettled(tuple(ended), attempt.origin))

    def _ended(self, attempt: _Attempt, steps: tuple[StepTold, ...]) -> None:
        for step in steps:
            if step.state != OPEN:
                for request in attempt.waiting.pop(step.place, ()):
                    self._bytes -= request.size
                    self._outbox.emit(StepAnswered(request.command_number, step))
        if not attempt.waiting:
            attempt.look_at = NEVER

    def _say_whole(self, attempt: _Attempt, now: int) -> None:
        """Request all open steps again, because the leader has lost steps that it had recorded."""
        waiting, attempt.waiting, attempt.look_at = attempt.waiting, {}, NEVER
        for requests in waiting.values():
            for request in requests:
                self._bytes -= request.size
                self._counter += 1
                request.message = msgspec.structs.replace(request.message, number=self._counter)
                self._send(attempt, request, now)

    def _refuse(self, request: _Request, told: StepsTold) -> None:
        kind, text, retry_ms = told.refusal, told.message, told.retry_ms
        if request.command is SubmitTasks:
            retry_ns = max(1, retry_ms) * MILLISECOND_NS if retry_ms >= 0 else 0
            refused = SubmissionRefused(request.command_number, kind, text, retry_ns, told.index)
            self._outbox.emit(refused)
        elif request.command is KeepStep:
            self._outbox.emit(StepAnswered(request.command_number, None, kind, text, retry_ms))
        elif request.command is RecallSteps:
            self._outbox.emit(StepsRecalled(request.command_number, (), 0, kind, text))

    # Ends of attempts, failover and timers.

    def over(self, job: HeldJob, status: str) -> None:
        """Refuse the pending requests of an attempt that has ended or is being stopped.

        If the handler returned normally, code that it left running may still await its children.
        """
        if status not in FINISHED:
            self._over[job.key] = 0 if job.job is None else job.job.began_ms
            if len(self._over) > OVER_LIMIT:
                self._over.popitem(last=False)
        attempt = self._attempts.pop((job.leader, *job.key), None) if self._attempts else None
        if attempt is None:
            return
        if attempt.traced:
            self._watches.untrace(attempt.traced, job.rely)
        if status != "ok":
            self._watches.drop(attempt.origin, attempt.children)
        text = "the attempt that asked has ended; its leader may have carried out the request"
        why = StepsTold(*job.key, 0, refusal=STOPPED, message=text)
        for request in attempt.asked.values():
            self._forget(request)
            self._refuse(request, why)
        for requests in attempt.waiting.values():
            for request in requests:
                self._bytes -= request.size
                self._refuse(request, why)

    def is_disowned(self, job: HeldJob) -> bool:
        """Return whether a leader has told a running attempt that it is not the current one."""
        attempt = self._attempts.get((job.leader, *job.key))
        return attempt is not None and attempt.is_disowned

    def is_over(self, task: str, attempt: int) -> bool:
        """Return whether an attempt at this peer was recently stopped or has recently failed."""
        return (task, attempt) in self._over

    def began_ms_if_over(self, task: str, attempt: int) -> int:
        """Return the `Job.began_ms` of a recently stopped or failed attempt here, or else 0.

        The threads of such an attempt may still write.
        """
        return self._over.get((task, attempt), 0)

    def _forget(self, request: _Request) -> None:
        self._count -= 1
        self._bytes -= request.size

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Repeat at once the pending requests to a leader that is back, and poll its open steps."""
        for attempt in self._attempts.values():
            if attempt.leader == member.peer:
                self._hurry(attempt, now.monotonic_ns)

    def adopted(self, job: HeldJob, before: bytes, now: int) -> None:
        """Move an adopted job's pending requests to its new leader, and repeat them at once."""
        attempt = self._attempts.pop((before, *job.key), None)
        if attempt is not None:
            self._attempts[job.leader, *job.key] = attempt
            attempt.leader = job.leader
            job.told_vector = b""
            self._watches.moved([task for task, _ in attempt.children], job.leader)
            self._hurry(attempt, now)

    def _hurry(self, attempt: _Attempt, now: int) -> None:
        for request in attempt.asked.values():
            request.pause = self._parameters.resend_first_ns
            request.next_at = self._due = now
        if attempt.waiting:
            self._look_later(attempt, now, 0)

    def _look_later(self, attempt: _Attempt, now: int, pause: int) -> None:
        attempt.pause = pause
        attempt.look_at = now + pause
        self._due = min(self._due, attempt.look_at)

    def wake(self, now: Now) -> None:
        """Resend the attempts' unanswered requests to their leaders, as far as they are due."""
        mono = now.monotonic_ns
        if self._due > mono:
            return
        self._due = NEVER
        for attempt in self._attempts.values():
            for request in attempt.asked.values():
                if request.next_at <= mono:
                    request.pause = min(request.pause * 2, self._parameters.resend_most_ns)
                    request.next_at = mono + request.pause
                    self._outbox.send(attempt.leader, request.message)
                self._due = min(self._due, request.next_at)
            if attempt.look_at <= mono:
                self._look(attempt, mono)
            self._due = min(self._due, attempt.look_at)

    def _look(self, attempt: _Attempt, now: int) -> None:
        """Poll for the ends of open steps. The poll is periodic, so it is not tracked."""
        most = self._parameters.resend_most_ns
        attempt.pause = min(max(attempt.pause * 2, most), LOOK_MOST_NS)
        attempt.look_at = now + attempt.pause
        places = tuple(attempt.waiting)
        for at in range(0, len(places), BATCH_LIMIT):
            steps = tuple([Step(place, "", "") for place in places[at : at + BATCH_LIMIT]])
            poll = StepsWanted(*attempt.key, 0, steps, sources=attempt.held.sources)
            self._outbox.send(attempt.leader, poll)

    def work_lists(self) -> WorkLists:
        """Return the attempts that have made steps."""
        return (self._attempts,)

    def deadline(self) -> int:
        """Return when the next request about steps is repeated, or `NEVER`."""
        return self._due if self._attempts else NEVER

    def check_running(self, running: set[tuple[bytes, str, int]]) -> None:
        """Assert that only the `running` attempts, which are not being stopped, have requests."""
        for key, attempt in self._attempts.items():
            assert key in running or not (attempt.asked or attempt.waiting), (
                "requests-end-with-their-attempt: one is left"
            )
        requests = [
            request for attempt in self._attempts.values() for request in attempt.asked.values()
        ]
        assert self._count == len(requests), "requests-end-with-their-attempt: the count is wrong"
        requests += [
            request
            for attempt in self._attempts.values()
            for waiting in attempt.waiting.values()
            for request in waiting
        ]
        assert self._bytes == sum([request.size for request in requests]), (
            "requests-end-with-their-attempt: the bytes are wrong"
        )


def _hear(held: HeldJob, steps: tuple[StepTold, ...]) -> None:
    """Change a running job's cause as its leader has, for the last message that it has received."""
    heard = (it for it in reversed(steps) if it.heard or (it.kind, it.state) == (RECEIVE, DONE))
    last = next(heard, None)
    if last is not None and (job := held.job) is not None:
        held.job = msgspec.structs.replace(job, cause=after_message(job.cause, last.heard))


def _call_of(index: int, spec: TaskSpec) -> Call:
    """Convert a child's spec to the call that is sent to the leader.

    Raises:
        InputRefused: The call is too large, or is not valid in the wire format.
    """
    if len(spec.input) > INPUT_LIMIT:
        text = (
            f"an input of {size_text(len(spec.input), INPUT_LIMIT)} is over the limit of "
            f"{size_text(INPUT_LIMIT)}; pass the reference of a blob"
        )
        raise InputRefused(index, "TooLarge", f"{text} instead")
    call = call_of(
        spec, input=NIL, states_priority=spec.states_priority is True,
        own_entry=spec.own_entry or b"", is_version_implied=spec.is_version_implied is True,
        shared_key=spec.shared_key is True,
    )  # fmt: skip
    try:
        check_value(spec.input)
        _step.decode(encode(Step(spec.place, CALL, spec.skill, NIL, spec.fingerprint)))
        _BODIES[CALL].decode(encode(call))
    except NotAValue as error:
        raise InputRefused(index, "InvalidInput", f"{spec.skill}: {error}") from None
    except (msgspec.MsgspecError, OverflowError) as error:
        text = f"an option or name of the call is too long or out of range: {error}"
        raise InputRefused(index, "InvalidInput", text) from None
    return msgspec.structs.replace(call, input=spec.input)


def _checked(step: Step) -> Step:
    """Validate a step before the leader is asked to record it.

    Raises:
        Refused: The step is invalid or too large.
    """
    if step.kind == CALL:
        raise Refused(
            "InvalidStep",
            "a call of a skill must be submitted as a task, not recorded as a plain step",
        )
    if step.kind not in (*STEP_KINDS, SPEND, LIMIT, WARN, PEEK, WITHDRAW, AWAIT):
        raise Refused(
            "InvalidStep",
            f"the step kind {step.kind[:32]!r} is not one of {', '.join(STEP_KINDS[1:])}",
        )
    if not len(step.body):
        step = msgspec.structs.replace(step, body=NIL)
    if len(step.body) > INPUT_LIMIT:
        text = (
            f"a value of {size_text(len(step.body), INPUT_LIMIT)} is over the limit of "
            f"{size_text(INPUT_LIMIT)}; store it as a blob, and use the blob's id instead"
        )
        raise Refused("TooLarge", text)
    try:
        check_value(step.body, BODY_LEVELS)
        _step.decode(encode(msgspec.structs.replace(step, body=NIL)))
        if step.kind in _BODIES:
            _BODIES[step.kind].decode(step.body)
    except (NotAValue, msgspec.MsgspecError, OverflowError, UnicodeDecodeError) as error:
        raise Refused("InvalidStep", f"{step.kind} {step.label[:64]!r}: {error}") from None
    return step


def _likeness(kind: str, name: str, body: Call | msgspec.Raw) -> str:
    """Return a digest that is the same for equal steps, on whichever peer their handler runs."""
    what: tuple[object, ...] = (kind, name, body)
    if isinstance(body, Call):
        what = (kind, name, body.version, body.key, body.to, body.requires, body.input)
    return hashlib.blake2b(encode(what), digest_size=LIKENESS_BYTES).hexdigest()


def _count(attempt: _Attempt, stem: str) -> int:
    """Return the next number for a step among the equal steps of an attempt."""
    spare = attempt.spare.get(stem)
    if spare:
        number = heappop(spare)
        if not spare:
            del attempt.spare[stem]
        return number
    number = attempt.counts.get(stem, 0)
    attempt.counts[stem] = number + 1
    return number


def child_of(step: StepTold) -> Settled:
    """Convert the ended step of a call to the `Settled` outcome of its child task."""
    return Settled(
        step.task, step.state, step.value, step.error_kind, step.error_message, step.attempts,
        False, b"", step.confidence, 0, opinion=step.opinion,
    )  # fmt: skip
