"""Records the open exchanges between a worker's handlers and their peer, for a move to another.

The handlers notice no move. Their supervisor stops reading from them, asks the new peer for their
attempts, and repeats what that peer has to know: unanswered requests, calls whose ends are awaited,
and the parts of streams. Repeating a step is safe, because each place of a history holds one.
A plain task's calls get their places by being counted at the peer, so all of those are repeated.

A *plain* attempt is no workflow, turn, delivery or reaction, and has no exclusive key and no limit
on concurrency. Nothing relies on its end, so it may outlast its link, and need not be killed.

There is no I/O here.

A move to another peer takes these steps:

1. A stopping peer sends `move`. If it dies instead, the worker and the leaders notice that
   themselves.
2. The leaders keep the attempts current for 5 s, or for 10 s unless they know that the link has
   ended.
3. The supervisor sends `bring` for each attempt to its standby, which tells all members
   (`MoveJobs`).
4. A leader that still waits for the attempt stores the new peer, and answers with `JobMoved`.
   Otherwise the worker cancels the attempt.
5. The supervisor repeats unanswered steps and reads, the calls of children, and the parts of
   streams. Then the handlers go on.

A stopping worker suspends a workflow at a step that has no record yet, as a pause does. The leader
queues such a run at once and counts no retry, so this needs no new format.
"""

import math
from collections.abc import Iterable

import msgspec

from mesh.local import messages as local
from mesh.local.ipc.codec import LENGTH_BYTES, WITHDRAW, pack
from mesh.local.verbs import verbs_where

KEPT_BYTES, KEPT_LIMIT = 64 * 1024 * 1024, 4096
"""The size of the kept messages, and the requests kept for one attempt. Beyond them, an attempt
cannot move. Parts may take half the size, and readers get any further ones with the result."""
READS = verbs_where(lambda verb: not (verb.writes or verb.stays_at_peer))
"""The requests that another peer can answer instead."""
BLOB_S = 1.0
"""A blob is transferred in several requests to one peer, with less than this between them."""
WORTH_KEEPING_S = 1.0
"""The end of a plain attempt that took this long is kept until the peer has received it."""
ABSENT = msgspec.Raw()


class _Job(msgspec.Struct):
    job: int
    task: str = ""
    attempt: int = 0
    skill: str = ""
    version: str = ""
    fencing_token: int = 0
    agent: str = ""
    timeout_ms: int = 0
    deadline_ms: int = 0
    workflow: msgspec.Raw = ABSENT
    event: msgspec.Raw = ABSENT
    spent: tuple[int, ...] | None = None


class _Child(msgspec.Struct):
    task: str
    custodian: str = ""


class Header(msgspec.Struct):
    """The fields that the supervisor decodes from each message between handlers and their peer."""

    type: str
    request: int = 0
    job: int = 0
    jobs: list[_Job | int] = []
    ends: list[_Job] = []
    agent: str = ""
    skill: str = ""
    more: bool = False
    memory: int = 0
    task: str = ""
    parent: str = ""
    attempt: int = 0
    tasks: list[_Child | str] = []
    custodian: str = ""
    verb: str = ""
    kind: str = ""
    place: str = ""
    places: list[str] = []
    only_ended: bool = False
    waiting: bool = False


class _Attempt(msgspec.Struct):
    job: _Job
    began_s: float
    is_plain: bool = False
    ended_s: float = math.inf
    """When its handler ended, if no peer is known to have its end."""
    requests: set[int] = set()
    parts: list[bytes] = []
    parking: bytes = b""
    spending: bytes = b""
    """Its last unawaited report of what it has spent. That has totals, so it may be repeated."""
    bond: str = ""
    """Why it cannot move, if it cannot."""
    needs_vector: bool = False
    """It may have written under its lease, and the key's next holder has to see those writes."""
    blob_until: float = 0.0

    def outlasts(self, now_s: float) -> bool:
        """Return whether it may go on without a peer, or has a result that is worth keeping."""
        limits_ms = [each for each in (self.job.timeout_ms, self.job.deadline_ms) if each]
        time_up_s = self.began_s + min(limits_ms, default=math.inf) / 1000
        return self.is_plain and min(now_s, self.ended_s) < time_up_s


class _Request(msgspec.Struct):
    """`name` is the one under which the handlers await the children, and `alias` the peer's."""

    frame: bytes
    attempt: _Attempt | None
    outlasts_answer: bool = False
    is_answered: bool = False
    children: set[str] = set()
    name: str = ""
    alias: str = ""


class Session:
    """Tracks a worker's attempts and open requests, so that they can be repeated at a new peer."""

    def __init__(self) -> None:
        self.attempts: dict[int, _Attempt] = {}
        self.stopping: set[int] = set()
        """The jobs that no peer holds any more, and that have not ended yet."""
        self.given_up: set[int] = set()
        """The jobs that were stopped since the handlers' messages were last passed on."""
        self.limited: set[tuple[str, str]] = set()
        """The skills that have a concurrency limit."""
        self._undelivered: dict[int, tuple[_Attempt, bytes]] = {}
        """The attempts whose ends may not have reached the peer yet, with those ends."""
        self._by_key: dict[tuple[str, int], _Attempt] = {}
        self._requests: dict[int, _Request] = {}
        self._callers: dict[str, set[int]] = {}
        self._writes: dict[int, tuple[int, str]] = {}
        """The unanswered requests that must not be carried out twice, with their jobs and verbs."""
        self._asked_for: set[int] = set()
        self._repeated: set[int] = set()
        """The repeated requests whose answers the handlers have had already."""
        self._bytes = 0
        self._has_given_up = False
        self._costs = b""
        self.to_peer = bytearray()

    @property
    def is_arriving(self) -> bool:
        """Whether a move to a new peer is under way, so the handlers' messages have to wait."""
        return bool(self._asked_for or self._repeated)

    @property
    def has_exclusive(self) -> bool:
        """Whether an attempt runs under a lease."""
        return any(each.job.fencing_token for each in self.attempts.values())

    @property
    def obstacle(self) -> str:
        """Why the handlers' process cannot switch to another peer now, or "" if it can."""
        for job, verb in self._writes.values():
            if job not in self.attempts:
                return f"the request {verb} has not been answered"
        is_stuck = not (self.is_arriving or self.are_plain(self.stopping))
        return "a cancelled attempt has not stopped yet" if is_stuck else ""

    @property
    def wanted(self) -> set[int]:
        """The jobs that have not been told to stop."""
        return self.attempts.keys() - self.stopping

    def are_plain(self, jobs: Iterable[int]) -> bool:
        """Return whether all these jobs are *plain*, and so may go on if the link is lost.

        A plain job is no workflow, turn, delivery or reaction, and has no exclusive key and no
        limit on concurrency.
        """
        return all(self.attempts[job].is_plain for job in jobs)

    def outlasting(self, now_s: float) -> set[int]:
        """Return the jobs that may go on while the worker has no link to any peer.

        Those are the plain ones that were not told to stop, and that have not run past their
        timeout or deadline.
        """
        return {job for job in self.wanted if self.attempts[job].outlasts(now_s)}

    def stop_all_but(self, jobs: set[int]) -> bytes:
        """Return the message that makes the handlers stop all attempts except `jobs`.

        It must not be called while a peer is being asked to take the attempts over.
        """
        return self._stop(self.wanted - jobs)

    @property
    def is_writing(self) -> bool:
        """Whether the handlers await the answer to a write that is unsafe to repeat elsewhere."""
        return bool(self._writes)

    def bound(self, now_s: float, *, has_vector: bool = True) -> dict[int, str]:
        """Return the jobs that cannot move to another peer now, each with the reason."""
        verbs, bound = dict(self._writes.values()), dict[int, str]()
        for number, each in self.attempts.items():
            if each.bond:
                why = each.bond
            elif number in verbs:
                why = f"awaits the answer to {verbs[number]}"
            elif now_s < each.blob_until:
                why = "is transferring a blob"
            elif each.needs_vector and not has_vector:
                why = "is exclusive, and other peers may lack its writes to the blackboard"
            else:
                continue
            bound[number] = f"task {each.job.task} {why}"
        return bound

    def begin(self, now_s: float, seen: bytes | None = None) -> bytes:
        """Ask a new peer to take over the movable attempts. Return a `Stop` for the others.

        `seen` is the version vector of the last peer's blackboard, if that peer has sent it.
        """
        stop = self._stop(set(self.bound(now_s, has_vector=seen is not None)))
        self._asked_for = self.wanted
        self._repeated, self._writes, self._has_given_up = set(), {}, False
        self.to_peer.clear()
        if not self.attempts:
            self._requests.clear()
            self._bytes = 0
        for each in [self.attempts[number] for number in sorted(self._asked_for)]:
            job, ran_ms = each.job, int((min(now_s, each.ended_s) - each.began_s) * 1000)
            needs = seen if seen and each.needs_vector else b""
            self.to_peer += pack(
                local.Bring(
                    job.job, job.task, job.attempt, job.skill, job.version, ran_ms, job.agent, needs
                )
            )
        return stop

    def give_up(self) -> bytes:
        """Stop waiting for the new peer, and return a `Stop` for the attempts it has not taken."""
        if self._has_given_up:
            return b""  # The requests of the other attempts may only just have been repeated.
        self._has_given_up = True
        owners = [self._requests[number].attempt for number in self._repeated]
        stop = self._stop(self._asked_for | {each.job.job for each in owners if each})
        if self._asked_for:
            self._asked_for.clear()
            self._repeat()
        return stop

    def _stop(self, jobs: set[int]) -> bytes:
        self.given_up |= jobs
        for job in [job for job in jobs if self.attempts[job].ended_s < math.inf]:
            self._abandon(job)
        jobs = jobs & self.attempts.keys()
        self.stopping |= jobs
        for job in jobs:
            self.attempts[job].spending = b""
            for number in list(self.attempts[job].requests):
                self._drop(number)
        return pack(local.Stop(jobs=sorted(jobs), reason="cancelled")) if jobs else b""

    def _repeat(self) -> None:
        for each in self.attempts.values():
            self.to_peer += each.parking + each.spending + b"".join(each.parts)
        for number, request in self._requests.items():
            self.to_peer += request.frame
            if request.is_answered:
                self._repeated.add(number)

    # From the handlers.

    def sent(self, header: Header, frame: bytes, now_s: float) -> None:
        """Record a message from the handlers to the peer, so that a move can repeat it."""
        match header.type:
            case "ended":
                self._ended(header, frame, now_s)
            case "keep" | "recall" | "submit" | "part":
                if attempt := self._by_key.get((header.task or header.parent, header.attempt)):
                    self._keep(attempt, header, frame)
            case "park" if attempt := self.attempts.get(header.job):
                attempt.parking = frame if header.waiting else attempt.parking + frame
            case "ask" if header.verb in READS:
                self._requests[header.request] = _Request(frame, None)
                self._bytes += len(frame)
            case "ask" | "cancel" if header.verb != WITHDRAW:
                self._writes[header.request] = (header.job, header.verb or header.type)
                owner = self.attempts.get(header.job)
                for attempt in [owner] if owner else list(self.attempts.values()):
                    if header.verb.startswith("blob."):
                        attempt.blob_until = now_s + BLOB_S
                    elif header.verb == "board.write":
                        attempt.needs_vector |= attempt.job.fencing_token > 0

    def held(self, header: Header, now_s: float) -> None:
        """Record the ends of attempts in a handlers' message that is buffered for lack of a peer.

        `sent` is called for the same message later.
        """
        for each in header.ends:
            if (attempt := self.attempts.get(each.job)) is not None:
                attempt.ended_s, attempt.job.spent = now_s, each.spent
                if each.job in self.stopping:
                    self._abandon(each.job)

    def take_costs(self) -> bytes:
        """Return, once, the messages that report the costs of attempts stopped without a peer."""
        costs, self._costs = self._costs, b""
        return costs

    def _abandon(self, number: int) -> None:
        """Forget an ended attempt. A peer charges a job that ends while it is being brought."""
        if (job := self.attempts[number].job).spent is not None:
            bring = local.Bring(number, job.task, job.attempt, job.skill, job.version, 0, job.agent)
            end = local.JobEnd(job=number, status="cancelled", spent=job.spent)
            self._costs += pack(bring) + pack(local.Ended([end]))
        self._end(number)

    def refusal(self, header: Header) -> bytes:
        """Return an encoded refusal if a message is a write by a stopped attempt, or else b"".

        The attempt was given up while its worker had no peer, or is being stopped.
        """
        is_write = header.type == "ask" and header.verb not in READS and header.verb != WITHDRAW
        if not (is_write and (header.job in self.given_up or header.job in self.stopping)):
            return b""
        text = "the attempt was given up while its worker had no peer"
        return pack(local.Refused(request=header.request, kind="Stopped", message=text))

    def _ended(self, header: Header, frame: bytes, now_s: float) -> None:
        ends: list[local.JobEnd] = []
        for at, each in enumerate(header.ends):
            attempt = None if each.job in self.stopping else self.attempts.get(each.job)
            self._end(each.job)
            if attempt and attempt.is_plain and now_s - attempt.began_s >= WORTH_KEEPING_S:
                ends = ends or msgspec.msgpack.decode(frame[LENGTH_BYTES:], type=local.Ended).ends
                if self._bytes + len(end := pack(local.Ended([ends[at]]))) <= KEPT_BYTES:
                    # A handler that ended long ago must not seem to have run until now.
                    began_s = attempt.began_s + max(0.0, now_s - attempt.ended_s)
                    kept = _Attempt(attempt.job, began_s, is_plain=True, ended_s=now_s)
                    self._undelivered[each.job] = (kept, end)
                    self._bytes += len(end)

    def delivered(self, before_s: float) -> None:
        """Drop the kept results that were sent before this time, because the peer has them."""
        for job, (attempt, end) in list(self._undelivered.items()):
            if attempt.ended_s < before_s:
                del self._undelivered[job]
                self._bytes -= len(end)

    def take_back_ends(self) -> bytes:
        """Return the results that the peer may not have got, and count their attempts as open."""
        ends = b"".join([end for _, end in self._undelivered.values()])
        self.attempts |= {job: attempt for job, (attempt, _) in self._undelivered.items()}
        self.delivered(math.inf)
        return ends

    def _keep(self, attempt: _Attempt, header: Header, frame: bytes) -> None:
        if header.type == "part":
            if self._bytes + len(frame) <= KEPT_BYTES // 2:
                attempt.parts.append(frame)
                self._bytes += len(frame)
        elif header.request < 0:
            # Unawaited requests share their numbers. A warning comes again with the attempt's end.
            if header.kind == "spend":
                attempt.spending = frame
        elif self._bytes + len(frame) > KEPT_BYTES or len(attempt.requests) >= KEPT_LIMIT:
            attempt.bond = "has more requests than can be repeated"
        else:
            # From a whole history, the peer learns which calls the attempt may cancel.
            has_place = header.place or (header.places and all(header.places))
            outlasts = not (has_place or header.only_ended)
            self._requests[header.request] = _Request(frame, attempt, outlasts)
            attempt.requests.add(header.request)
            self._bytes += len(frame)

    def _end(self, job: int) -> None:
        self.stopping.discard(job)
        self._asked_for.discard(job)
        if (attempt := self.attempts.pop(job, None)) is not None:
            self._by_key.pop((attempt.job.task, attempt.job.attempt), None)
            self._bytes -= sum(map(len, attempt.parts))
            for number in list(attempt.requests):
                self._drop(number)

    def _drop(self, number: int) -> None:
        request = self._requests.pop(number)
        self._bytes -= len(request.frame)
        self._repeated.discard(number)
        if request.attempt is not None:
            request.attempt.requests.remove(number)
        for child in list(request.children):
            self._forget_child(number, request, child)

    def _forget_child(self, number: int, request: _Request, child: str) -> None:
        request.children.remove(child)
        self._callers[child].remove(number)
        if not self._callers[child]:
            del self._callers[child]

    # From the peer.

    def received(self, header: Header, frame: bytes, now_s: float) -> bytes:
        """Update the open attempts and requests from a peer's message, and return what to relay.

        The handlers get the returned bytes, which are usually the message itself.
        """
        match header.type:
            case "run":
                for job in header.jobs:
                    if isinstance(job, _Job):
                        self._take(job, now_s)
            case "resume":
                for job in header.jobs:
                    if isinstance(job, int) and job in self.attempts:
                        self.attempts[job].parking = b""
            case "kept" | "accepted" | "answer" | "refused":
                return self._answered(header, frame)
            case "settled":
                return frame + self._settled(header, frame)
            case "brought":
                return self._brought(header)
        return frame

    def _take(self, job: _Job, now_s: float) -> None:
        bond = "is being quoted" if job.job < 0 else ""
        is_bound = bond or job.fencing_token or (job.skill, job.version) in self.limited
        is_plain = not (is_bound or len(job.workflow) or len(job.event))
        job.workflow = job.event = ABSENT  # They would keep the whole message in memory.
        attempt = self.attempts[job.job] = _Attempt(job, now_s, is_plain, bond=bond)
        if (twin := self._by_key.setdefault((job.task, job.attempt), attempt)) is not attempt:
            twin.bond = attempt.bond = "runs twice"  # Their requests cannot be told apart.

    def _brought(self, header: Header) -> bytes:
        if header.job not in self._asked_for:
            return b""
        self._asked_for.remove(header.job)
        stop = b"" if header.jobs else self._stop({header.job})
        if not self._asked_for:
            self._repeat()
        return stop

    def _answered(self, header: Header, frame: bytes) -> bytes:
        number = header.request
        self._writes.pop(number, None)
        if (request := self._requests.get(number)) is None:
            return frame
        request.alias = header.custodian
        if request.is_answered and request.attempt is not None:
            self._repeated.discard(number)
            return self._stop({request.attempt.job.job}) if header.type == "refused" else b""
        request.is_answered, request.name = True, header.custodian
        request.children = {each for each in header.tasks if isinstance(each, str)}
        for child in request.children:
            self._callers.setdefault(child, set()).add(number)
        if header.type == "refused" or not (request.outlasts_answer or request.children):
            self._drop(number)
        return frame

    def _settled(self, header: Header, frame: bytes) -> bytes:
        """Return these ends again, under the names that an earlier peer gave the handlers."""
        renamed: list[tuple[int, str]] = []
        for at, child in enumerate(header.tasks):
            if isinstance(child, str):
                continue
            for number in list(self._callers.get(child.task, ())):
                request = self._requests[number]
                if request.alias == child.custodian and number not in self._repeated:
                    renamed += [(at, request.name)] * (request.name != request.alias)
                    self._forget_child(number, request, child.task)
                    if not (request.outlasts_answer or request.children):
                        self._drop(number)
        if not renamed:
            return b""
        ends = msgspec.msgpack.decode(frame[LENGTH_BYTES:], type=local.Settled).tasks
        again = [msgspec.structs.replace(ends[at], custodian=name) for at, name in renamed]
        return pack(local.Settled(tasks=again))
