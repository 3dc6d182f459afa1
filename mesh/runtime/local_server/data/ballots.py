"""Opens ballots for clients, and has this peer's agents answer ballots as voters.

A voter's answer is computed by an ordinary task, which this peer submits to itself and its own
agents run. The ids of the ballot and the voter are the idempotency key, so the task runs once for
each ballot however often the peer restarts. The tasks of all voters form one trace, whose id is the
beginning of the ballot's. The task's outcome or refusal goes back to the core as this voter's
answer, with its sources. A client's ``decide`` waits here for the certificate, and gets it as plain
values.
"""

import contextlib
import math
import re
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated, Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.definitions.limits import DRAWN_MARK, OUTAGE_LINE, VOTER_PRINCIPAL
from mesh.local.deciding import NOTES, SHARED_SOURCE, SHARED_SOURCES, shared_text
from mesh.local.messages import INCOMPLETE
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.data.ballot_queue import Line
from mesh.runtime.local_server.data.elector_wait import LONG_WAIT_S, LOOK_S, ElectorWait, Shortfall
from mesh.runtime.local_server.sessions import SESSION
from mesh.runtime.local_server.views.certificates import described, lack_in, shared_in
from mesh.runtime.local_server.views.core_views import Views
from mesh.runtime.local_server.waits import Happening, TrioWaits, Waits
from mesh.runtime.log import get_logger
from mesh.storage.electorate import load_electorate
from mesh.storage.folder import MeshFolder
from protocols.chains.messages import VoterBegun
from protocols.errors import Refused
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.sources import UNKNOWN, Sources, merged, of_peers
from protocols.tasks.causes import chains_in, origin_in, with_vector
from protocols.tasks.commands import CancelTasks, JobsDelayed, SeatVoter, SubmitTasks, TaskSpec
from protocols.tasks.events import (
    AttemptsFailed,
    ChildrenAccepted,
    ChildrenSettled,
    Settled,
    SubmissionRefused,
    TasksAccepted,
    TasksSettled,
)
from protocols.tasks.ids import keyed_id
from protocols.tasks.options import VoterTerms
from protocols.tasks.rows.tables import decoded
from protocols.tasks.skill_specs import version_order
from protocols.voting.ballot import LEFT_NS, REPORT_NS
from protocols.voting.ballot_history import REMEMBERED_LIMIT
from protocols.voting.commands import (
    AdoptElectorate,
    AskVoter,
    CastAnswer,
    FollowElectorate,
    OpenBallot,
    ProposeElectorate,
    ReportQueued,
)
from protocols.voting.counting.parties import behind
from protocols.voting.electorate import BUNDLE_LIMIT
from protocols.voting.events import AnswerCast, BallotDecided, BallotEnded
from protocols.voting.requests import CLOSE_MOST_MS, ORIGIN_LIMIT
from protocols.voting.rules import CERTIFIED
from protocols.wire import NAME_LIMIT, encode

PEER = "peer"
"""No two voters are the same peer in any ballot."""
STARTING_S = 0.05
"""How often it is looked whether the agents are up."""
RETURN_S = 60.0
"""How long a ballot that has waited for its first host waits for the other electors."""
ROOM_S = 30.0
"""How long a ballot that cannot queue waits where too many are open."""
CLOSE_MS = 60_000
"""The default time for voters. A caller who asks for less is in a hurry, and gets no extension."""
GRACE_MS, EXTENSION_MS = 5_000, 15 * 60_000
"""What this peer's requests allow; see `Request2`."""
REPORT_S = REPORT_NS / SECOND_NS
NOT_HOSTED = ("UnknownSkill", "MissingLabel")
"""The refusals with which a voter abstains. After any other failure, its opinion is unknown."""
RELOAD_S = 10.0
"""How long a voter waits for a skill that it has hosted before, or hosts in another version."""
TOO_LATE = "the vote has ended without this voter, and its chain pays for no later work"
NO_RETRY = "the vote has ended without this voter, so it does not run again"
STILL_WAITING = (
    "the voters still waited for more budget or for a slot when the vote's time was up, so there "
    "is no decision; `mesh questions` shows what people are asked"
)
REASONS_KEPT = 1_000
"""Ballots of which it is remembered why this peer abstained; the oldest make room."""


def shared_by(distinct: Iterable[str], voters: Iterable[tuple[str, Sequence[str]]]) -> str:
    """Explain why the voters are not as distinct as required, or return "" if they are.

    Args:
        distinct: what must differ: ``peer``, or what labels begin with, before a colon.
        voters: the name and the labels of each who may vote.
    """
    voters = list(voters)
    for kind in distinct:
        if kind == PEER:
            continue
        first: dict[str, str] = {}
        for name, labels in voters:
            own = [label for label in labels if label.startswith(f"{kind}:")]
            if not own:
                return f"{name} has no label `{kind}:…` to distinguish it from other voters"
            for label in own:
                if label in first:
                    return f"{first[label]} and {name} both have the label `{label}`"
            first.update(dict.fromkeys(own, name))
    return ""


class Wanted(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of a ``decide`` request; see docs/reference/local-protocol.md."""

    skill: str
    input: dict[str, Any] = {}
    version: str = ""
    rule: str = "majority"
    compare: str = ""
    options: tuple[Any, ...] = ()
    voters: int = 0
    distinct: tuple[str, ...] = ("peer",)
    close_ms: int = CLOSE_MS
    deadline_ms: int = 0
    will_retry: bool = False
    total_ms: Annotated[int, msgspec.Meta(ge=0)] = 0
    may_close_early: bool = False
    is_version_implied: bool = False
    independent: bool | None = None
    on: Annotated[str, msgspec.Meta(max_length=NAME_LIMIT)] = ""
    origin: Annotated[bytes, msgspec.Meta(max_length=ORIGIN_LIMIT)] = b""


class _Abstention(msgspec.Struct):
    """Which ballot a reason is wanted of."""

    ballot: bytes


class _CertificatesWanted(msgspec.Struct):
    """The arguments of the verb ``certificates``: the ballots that need not be told."""

    known: frozenset[bytes] = frozenset()


class _Answering(msgspec.Struct):
    """A job of this voter whose task has been accepted, and since when its time runs."""

    job: AskVoter
    since: float
    replicas: Sources = ()
    """The peers that have held its partition meanwhile, any of which may have led the task."""
    has_failed: bool = False
    """Whether one of its attempts has ended without an answer."""

    @property
    def is_in_chain(self) -> bool:
        """Whether a posted chain pays. Its bill has only what voters spend until the decision."""
        return bool(origin_in(_terms_in(self.job.origin).cause).posts)


class _Waiting:
    """A client that waits for a ballot."""

    def __init__(self, done: Happening, line: Line) -> None:
        self.line = line
        self.done = done
        self.end: BallotDecided | BallotEnded | None = None


class BallotService:
    """Opens ballots for clients, and runs tasks that compute this peer's own votes."""

    hears = (
        TasksAccepted, ChildrenAccepted, SubmissionRefused, TasksSettled, ChildrenSettled,
        AttemptsFailed, BallotDecided, BallotEnded, AnswerCast,
    )  # fmt: skip

    def __init__(
        self,
        core: PeerCore,
        driver: CommandSink,
        views: Views,
        electors: ElectorWait,
        waits: Waits | None = None,
    ) -> None:
        self._waits = waits or TrioWaits()
        self._electors = electors
        self._me = core.peer
        self._driver = driver
        self._core = core
        self._read = core.voting.read
        self._input_fault = core.tasks.input_fault
        self._views = views
        self._log = get_logger("mesh.ballots")
        self._number = 0
        self._asked: dict[int, AskVoter] = {}
        self._early: list[AskVoter] = []
        self._away: dict[AskVoter, float] = {}
        """The jobs whose skill is away, and until when each is tried again."""
        self._hostless_at: dict[str, float] = {}
        self._up = self._waits.event()
        self._is_up = False
        self._tasks: dict[str, _Answering] = {}
        self._has_tasks = self._waits.event()
        self._lines: dict[str, Line] = {}
        self._waiting: dict[int, _Waiting] = {}
        self._reasons: dict[bytes, str] = {}
        self._warnings: dict[bytes, list[str]] = {}
        self._decided: deque[tuple[bytes, float]] = deque(maxlen=REMEMBERED_LIMIT)

    @property
    def agents_are_up(self) -> bool:
        """Whether this peer's agents have finished starting, successfully or not."""
        return self._is_up

    def adopt(self, bundle: bytes) -> None:
        """Give the core a signed list of electors. An empty `bundle` is ignored."""
        if bundle:
            try:
                self._driver.submit(AdoptElectorate(bundle))
                self._driver.submit(FollowElectorate(bundle))
            except Refused as error:
                self._log.warning("no-electorate", reason=error.message)

    async def run(self, folder: MeshFolder, agents_are_up: Callable[[], bool]) -> None:
        """Load the electorate, wait for the agents to start, and then supervise voters' tasks."""
        self.adopt(load_electorate(folder))
        self.adopt(self._core.voting.bundle)  # the log may not have got as far before it ended
        while not agents_are_up():
            await self._waits.sleep(STARTING_S)
        await self._waits.sleep(STARTING_S)  # for the core to hear of their skills
        self.agents_came_up()
        await self.watch_tasks()

    def agents_came_up(self) -> None:
        """Record that the agents have started, and submit the voters' tasks that waited."""
        self._is_up = True
        self._up.set()
        early, self._early = self._early, []
        for job in early:
            self.execute(job)
        self._driver.flush()

    # From clients.

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the handlers of this service's requests, by verb."""
        return {
            "decide": self.decide,
            "decide.queues": self.queues,
            "restore.electors": self.awaited_electors,
            "abstention": self.abstention,
            "certificates": self.certificates,
            "electorate": self.electorate,
            "propose-electorate": self.propose_electorate,
        }

    async def decide(self, arguments: Any) -> dict[str, Any]:
        """Hold a vote for a ``decide`` request, and return the decision with its certificate.

        Raises:
            Refused: The ballot cannot be held, or has ended without a decision.
        """
        wanted = checked(arguments, Wanted)
        self._number -= 1
        request = self._number
        try:
            command = self._command(request, wanted)
        except Refused as error:
            if error.kind != "UnknownSkill" or self.agents_are_up:
                raise
            await self._up.wait()
            command = self._command(request, wanted)
        if wanted.close_ms == CLOSE_MS and not wanted.deadline_ms:
            wanted = self._with_timeout(wanted, command)
            if wanted.close_ms != CLOSE_MS:
                command = self._command(request, wanted)
        line = self._line_of(command.skill)
        line.callers += 1
        began = self._waits.time()
        try:
            end, lacking = await self._vote(request, wanted, command, line)
        finally:
            line.callers -= 1
            if not line.callers:
                del self._lines[command.skill]
        if isinstance(end, BallotEnded):
            raise Refused(
                "NoDecision",
                f"{end.reason}, so there is no decision; `mesh peers` shows who is alive",
            )
        decision = self._read(end.certificate)
        voters = len(decision.voters)
        SESSION.get().rely(behind(decision.request, decision.electors, voters, decision.answers))
        told = described(decision, self._views.name_of, wanted.options)
        if "why" in told and (own := self._reasons.get(decision.ballot)):
            told["why"] += f" (at {self._views.name_of(self._me)}: {own})"
        is_certified = decision.tally.status == CERTIFIED
        if not is_certified and (lacks := lack_in(decision)):
            waited_ms = (self._waits.time() - began + REPORT_S) * 1000 - wanted.close_ms
            if _may_ask(wanted.origin) and 0 < min(_spare_ms(wanted), CLOSE_MOST_MS) <= waited_ms:
                raise Refused("NoDecision", STILL_WAITING)
            told["lacks"] = lacks
        elif not is_certified and (shared := shared_in(decision, self._views.name_of)):
            told[SHARED_SOURCES] = shared
            if wanted.independent is None:
                raise Refused(SHARED_SOURCE, shared_text(told))
        if lacking is not None and len(decision.electors) < lacking.expected:
            told["warning"] = lacking.text
        for task, answering in self._tasks.items():
            if answering.job.ballot == decision.ballot:
                self._note_warnings(decision.ballot, task)
        if notes := self._warnings.get(decision.ballot):
            told[NOTES] = notes
        return told | {"certificate": end.certificate}

    def _with_timeout(self, wanted: Wanted, command: OpenBallot) -> Wanted:
        """Give voters their skill's timeout, as far as the caller waits for them and the count."""
        spec = self._core.tasks.spec(command.skill, command.version)
        most_ms = min(wanted.total_ms, CLOSE_MOST_MS) * 2 // 3
        close_ms = min(spec.timeout_ms if spec else 0, most_ms)
        return msgspec.structs.replace(wanted, close_ms=max(wanted.close_ms, close_ms))

    async def _vote(
        self, request: int, wanted: Wanted, command: OpenBallot, line: Line
    ) -> tuple[BallotDecided | BallotEnded, Shortfall | None]:
        """Hold a ballot, and another one whenever a change of electors has cut the last short."""
        total_ms = wanted.total_ms or command.deadline_ms
        ends = self._waits.time() + total_ms / 1000
        while True:
            lacking = await self._await_electors(wanted, line, ends)
            left_ms = max(1, round((ends - self._waits.time()) * 1000))
            if total_ms - left_ms >= LOOK_S * 1000:
                wanted = _within(wanted, command.deadline_ms, left_ms)
                command = self._command(request, wanted)
            waiting = self._waiting[request] = _Waiting(self._waits.event(), line)
            try:
                if wanted.total_ms:
                    await self._queue(request, wanted, line)
                else:
                    await self._open(command)
                roll = self._core.voting.electorate
                await waiting.done.wait()
            finally:
                del self._waiting[request]
            assert waiting.end is not None, "done"
            may_repeat = roll != self._core.voting.electorate and self._waits.time() + LOOK_S < ends
            if isinstance(waiting.end, BallotDecided) or not may_repeat:
                return waiting.end, lacking

    async def _await_electors(self, wanted: Wanted, line: Line, ends: float) -> Shortfall | None:
        """Wait while a restored mesh expects more electors, and return what it lacks after that."""
        while (lacking := await self._electors.shortfall()) is not None and lacking.wait_s != 0:
            left_s = ends - self._waits.time()
            if wanted.will_retry and left_s > (lacking.wait_s or LONG_WAIT_S):
                raise Refused("NoElectorate", lacking.text)  # So the reason is logged in its run.
            if left_s <= 2 * LOOK_S:
                raise Refused("NoQuorum", lacking.text)
            await line.hold_back(LOOK_S)
        return lacking

    async def awaited_electors(self, arguments: Any) -> dict[str, Any] | None:
        """Return how many electors a restored mesh has and expects, or None if none is missing."""
        lacking = await self._electors.shortfall()
        return None if lacking is None else msgspec.structs.asdict(lacking) | {"text": lacking.text}

    def queues(self, arguments: Any) -> dict[str, dict[str, int]]:
        """Return, by skill, how many votes of this peer's callers are queued and open."""
        return {
            skill: {"queued": line.queued, "open": line.callers - line.queued}
            for skill, line in self._lines.items()
        }

    def _line_of(self, skill: str) -> Line:
        def slots() -> int:
            return sum(each.slots for each in self._core.tasks.occupancy if each.skill == skill)

        if skill not in self._lines:
            self._lines[skill] = Line(self._waits, slots, self._core.voting.queue_reports)
        return self._lines[skill]

    async def _queue(self, request: int, wanted: Wanted, line: Line) -> None:
        """Open a ballot in its turn, or when only the time for voting and settling is left."""
        began = self._waits.time()
        spare_ms = _spare_ms(wanted)
        most_ms = EXTENSION_MS if wanted.close_ms >= CLOSE_MS else 0
        most_ms = CLOSE_MOST_MS if _may_ask(wanted.origin) else most_ms

        def command() -> OpenBallot:
            made = self._command(request, wanted)  # The skill may have a new version by now.
            waited_ms = min(spare_ms, int((self._waits.time() - began) * 1000))
            return msgspec.structs.replace(
                made,
                deadline_ms=min(made.deadline_ms, wanted.total_ms - waited_ms),
                extension_ms=min(most_ms, spare_ms - waited_ms),
            )

        def try_to_open() -> bool:
            try:
                self._driver.submit(command())
            except Refused as error:
                if error.retry_after_ns is None:
                    raise
                return False
            return True

        if not await line.open_in_turn(request, began + spare_ms / 1000, try_to_open):
            await self._open(command())

    async def _open(self, command: OpenBallot) -> None:
        """Opens a ballot, as soon as there is room for it.

        The driver flushes in its next turn, so a burst of ballots shares commits and frames.
        """
        until = self._waits.time() + ROOM_S
        while True:
            try:
                self._driver.submit(command)
            except Refused as error:
                if error.retry_after_ns is None or self._waits.time() > until:
                    raise
                pause_ns = error.retry_after_ns
            else:
                return
            await self._waits.sleep(pause_ns / SECOND_NS)

    def abstention(self, arguments: Any) -> dict[str, Any]:
        """Return the reason why this peer abstained from a ballot, if it did.

        Raises:
            Refused: The argument `ballot` is missing or invalid.
        """
        asked = checked(arguments, _Abstention)
        return {"reason": self._reasons.get(asked.ballot)}

    def certificates(self, arguments: Any) -> list[dict[str, Any]]:
        """Return the certificates that this elector remembers, except those the caller knows.

        Raises:
            Refused: InvalidInput.
        """
        known = checked(arguments, _CertificatesWanted).known
        times = dict(self._decided)
        return [
            {"ballot": ballot, "certificate": certificate, "decided": times.get(ballot, 0)}
            for ballot, certificate in self._core.voting.certificates()
            if ballot not in known
        ]

    def electorate(self, arguments: Any) -> dict[str, Any]:
        """Return the electors and their quorum, as far as this peer knows them.

        Raises:
            Refused: This peer does not know the electors yet.
        """
        roll = self._core.voting.electorate
        if roll is None:
            raise Refused(
                "NoElectorate", "this peer does not know yet who the electors are: try again"
            )
        return {
            "epoch": roll.epoch,
            "quorum": roll.quorum,
            "tolerates": roll.tolerates,
            "electors": [text_id(elector) for elector in roll.electors],
            "log_height": self._core.log.height,
            "log_head": self._core.log.head,
        }

    def propose_electorate(self, arguments: Any) -> dict[str, Any]:
        """Propose a new list of electors to the present ones, without waiting for them to agree.

        Raises:
            Refused: see `ProposeElectorate`.
        """
        bundle = arguments.get("bundle") if isinstance(arguments, dict) else None
        if not isinstance(bundle, bytes) or len(bundle) > BUNDLE_LIMIT:
            raise Refused(
                "InvalidInput", "`bundle` must be the list of electors, signed by the root key"
            )
        self._driver.submit(ProposeElectorate(bundle))
        self._driver.flush()
        return {}

    def _check_hosts(self, name: str, version: str) -> None:
        """Refuses a ballot on a skill without a host, and while its hosts are coming back.

        The first elector to be back would otherwise decide alone.
        """
        now, roll = self._waits.time(), self._core.voting.electorate
        hosts = self._core.tasks.hosts_of_known(name, version)
        if hosts == []:
            self._hostless_at[name] = now
            raise Refused(
                "NoHost", f"no live peer hosts {name} just now: try again, or check `mesh peers`"
            )
        are_all_back = hosts is None or roll is None or set(roll.electors) <= set(hosts)
        if not are_all_back and now < self._hostless_at.get(name, -math.inf) + RETURN_S:
            raise Refused(
                "NoHost",
                f"the skill {name} was unavailable, and is not back at all electors (voting "
                "peers) yet: try again shortly",
            )
        self._hostless_at.pop(name, None)

    def _command(self, request: int, wanted: Wanted) -> OpenBallot:
        has_labels = any(kind != PEER for kind in wanted.distinct)
        if has_labels and (shared := shared_by(wanted.distinct, self._views.labels_of_electors())):
            raise Refused("InvalidBallot", shared)
        name, _, version = wanted.skill.partition("@")
        version = wanted.version or version or self._views.newest_version(name)
        if wanted.is_version_implied and (current := self._core.tasks.current_version(name)):
            version = min(version, current, key=version_order)
        if self._core.tasks.queue(name) is not None:
            text = f"{name} is a queue, and one taker could answer for all voters: use a skill"
            raise Refused("InvalidBallot", text)
        if wanted.will_retry:
            self._check_hosts(name, version)
        if not version:
            raise Refused("UnknownSkill", f"no live peer hosts {name}; `mesh peers` shows skills")
        question = encode(wanted.input)
        # Else all voters would refuse it, and abstain.
        fault = self._input_fault(name, version, msgspec.Raw(question))
        if fault is not None:
            raise Refused("InvalidInput", f"{name}: {fault}")
        return OpenBallot(
            request,
            name,
            version,
            question,
            rule=wanted.rule,
            folding=wanted.compare or ("number" if wanted.rule == "median" else "text"),
            options=wanted.options,
            voters=wanted.voters,
            close_ms=wanted.close_ms,
            deadline_ms=wanted.deadline_ms or wanted.close_ms + max(30_000, wanted.close_ms // 2),
            grace_ms=GRACE_MS if wanted.may_close_early else 0,
            origin=_with_callers_vector(wanted.origin),
            is_independent=wanted.independent is not False,
            on=wanted.on,
        )

    # From the core.

    def execute(self, job: msgspec.Struct) -> bool:
        """Submit the task that computes this peer's vote. Return False for any other job."""
        if not isinstance(job, AskVoter):
            return False
        if not (self._is_up or self._core.tasks.has_own_agent(job.skill, job.version)):
            self._early.append(job)  # A remote worker must not answer only because it is up first.
            return True
        # Below zero: the service for tasks counts up from one.
        self._number -= 1
        number = self._number
        self._asked[number] = job
        # Its voter's own: the other voters' answers are tasks of other ids.
        name = f"{VOTER_PRINCIPAL}/{job.ballot.hex()}/{text_id(self._me)}{DRAWN_MARK}"
        interrupted = (it for it in self._core.tasks.held_voters().values() if it.startswith(name))
        terms = decoded(job.origin, VoterTerms, VoterTerms()) if job.origin else None
        task = TaskSpec(
            job.skill,
            msgspec.Raw(job.question),
            version=job.version,
            key=next(interrupted, name + self._core.tasks.local_hint()),
            strategy="direct",
            to=self._me,
            deadline_ms=job.timeout_ms + job.extension_ms,
            traceparent=_traceparent(job.ballot),
            principal=VOTER_PRINCIPAL,
            priority=0 if terms is None else origin_in(terms.cause).priority,
            voter=msgspec.UNSET if terms is None else terms,
        )
        self._driver.submit(SeatVoter(keyed_id(task.space, task.key), job.place))
        try:
            # Nobody else can answer in this voter's name, so it must not wait for a partition.
            self._driver.submit(
                SubmitTasks(
                    number, (task,), is_awaited=True, is_local=True, voting_ms=job.timeout_ms,
                    is_independent=job.is_independent,
                )
            )  # fmt: skip
        except Refused as error:
            self._no_answer(number, error.kind, error.message)
        else:
            if chains := terms and chains_in(terms.cause):
                self._driver.submit(VoterBegun(keyed_id(task.space, task.key), chains))
        return True

    def notify(self, event: msgspec.Struct) -> None:
        """Cast this peer's vote when its voter's task ends, and wake ended ballots' callers."""
        match event:
            case TasksAccepted() | ChildrenAccepted() if event.request in self._asked:
                job = self._asked.pop(event.request)
                self._away.pop(job, None)
                answering = self._tasks[event.tasks[0]] = _Answering(job, self._waits.time())
                self._note_replicas(event.tasks[0], answering)
                self._has_tasks.set()
            case SubmissionRefused() if event.request in self._asked:
                self._no_answer(event.request, event.kind, event.message)
            case TasksSettled() | ChildrenSettled(leader=b"") if self._tasks:
                for end in event.settled:
                    self._settled(end, is_from_here=isinstance(event, TasksSettled))
            case AttemptsFailed() if self._tasks:
                for task, *_, is_retried in event.attempts:
                    if is_retried and (failed := self._tasks.get(task)) is not None:
                        failed.has_failed = True
                        if not self._core.voting.is_open(failed.job.ballot):
                            self._cancel(task, NO_RETRY)
            case BallotDecided() | BallotEnded():
                if isinstance(event, BallotDecided):
                    self._decided.append((event.ballot, time.time()))
                for task, answering in list(self._tasks.items()):
                    if answering.job.ballot == event.ballot:
                        self._vote_ended(task, answering)
                for request in event.requests:
                    waiting = self._waiting.get(request)
                    if waiting is not None:
                        waiting.end = event
                        waiting.done.set()
                        waiting.line.ended(request)
            case AnswerCast() if event.reason:
                self._reasons[event.ballot] = event.reason.partition("\n")[0]
                if len(self._reasons) > REASONS_KEPT:
                    del self._reasons[next(iter(self._reasons))]
            case _:
                pass

    # Inside.

    def _note_replicas(self, task: str, answering: _Answering) -> None:
        new = of_peers(*self._core.tasks.replicas_for(task))
        answering.replicas = tuple(dict.fromkeys(answering.replicas + new))

    def _note_warnings(self, ballot: bytes, task: str) -> None:
        """Keep what a voter has been warned of for the ballot's caller, who may be at this peer."""
        if warnings := self._core.tasks.passed_over(task):
            self._warnings[ballot] = warnings
            if len(self._warnings) > REASONS_KEPT:
                del self._warnings[next(iter(self._warnings))]

    def _settled(self, end: Settled, *, is_from_here: bool) -> None:
        answering = self._tasks.pop(end.task, None)
        if answering is None:
            return
        ballot, sources = answering.job.ballot, end.sources or (UNKNOWN,)
        self._note_warnings(ballot, end.task)
        # As a leader, this peer has named the present replicas if the task was in its partition.
        replicas = of_peers(*self._core.tasks.replicas_for(end.task))
        if not is_from_here or {*replicas} <= {*sources}:
            sources = merged(sources, replicas, answering.replicas)
        agent = self._core.tasks.voter_agent(end.task)
        # A certificate cannot show a gap, so an answer that has one must not count.
        has_gap = end.error_kind == INCOMPLETE
        if end.state == "done" and not has_gap:
            cast = CastAnswer(
                ballot, bytes(end.value), end.confidence, sources=sources, agent=agent
            )
            self._driver.submit(cast)
            return
        self._driver.submit(
            CastAnswer(
                ballot,
                b"",
                reason=f"{'incomplete' if has_gap else end.state}: {end.error_message}"[:256],
                is_invalid=end.error_kind == "InvalidOutput",
                is_cut_short=True,
                is_outage=re.search(OUTAGE_LINE, end.error_message) is not None,
                sources=end.sources,
                agent=agent,
            )
        )

    async def watch_tasks(self) -> None:
        """Watch the tasks that compute this peer's votes, until cancelled.

        Their ballots are told of those that wait for a slot or for more budget, and those whose
        time is up are cancelled.
        """
        while True:
            if not (self._tasks or self._away or self._core.tasks.held_voters()):
                self._has_tasks = self._waits.event()
                await self._has_tasks.wait()
            began = self._waits.time()
            await self._waits.sleep(REPORT_S)
            for job in [job for job in self._away if job not in self._asked.values()]:
                self.execute(job)
            for task, key in self._core.tasks.held_voters().items():
                if not self._core.voting.is_open(_ballot_of(key)):
                    self._cancel(task, NO_RETRY)
            now = self._waits.time()
            queued = self._queued_tasks() | self._hold_unapproved(now - began)
            for task, answering in list(self._tasks.items()):
                job = answering.job
                self._note_replicas(task, answering)
                if task in queued and self._core.voting.is_open(job.ballot):
                    answering.since = now + REPORT_S
                    self._driver.submit(ReportQueued(job.ballot))
                elif task in queued:
                    self._cancel(task, "the ballot ended while this voter was still waiting")
                elif job.extension_ms and now >= answering.since + job.timeout_ms / 1000:
                    self._cancel(task, "no answer before voting closed")
                elif not self._core.voting.is_open(job.ballot):
                    self._vote_ended(task, answering)

    def _vote_ended(self, task: str, answering: _Answering) -> None:
        """Cancel a voter that nobody awaits any more, unless it may finish its running attempt."""
        if answering.is_in_chain:
            self._cancel(task, TOO_LATE)
        elif answering.has_failed and task not in self._core.tasks.started_here():
            self._cancel(task, NO_RETRY)

    def _queued_tasks(self) -> set[str]:
        """Return the voters that wait for a slot, also for that of an independent vote's call."""
        tasks = self._core.tasks
        full = {each[:2] for each in tasks.occupancy if 0 < each.slots <= each.running}
        waiting = {
            task
            for task, each in self._tasks.items()
            if (skill := (each.job.skill, each.job.version)) in full
            or tasks.is_voter_agent_busy(task, *skill)
        }
        ballots = {_ballot_of(key) for key, skill in tasks.waiting_calls() if skill in full}
        callers = {task for task, each in self._tasks.items() if each.job.ballot in ballots}
        return (waiting and waiting - tasks.started_here()) | callers

    def _hold_unapproved(self, seconds: float) -> set[str]:
        """Return the voters that wait for more budget, and put off their attempts' timeouts."""
        tasks = self._core.tasks
        runs = {task: run for task in self._tasks if (run := tasks.awaiting_approval(task))}
        jobs = [
            (held.origin, *held.key)
            for run in runs.values()
            for task in run
            if task.current and (held := tasks.held_job(task.id, task.current.number))
        ]
        if jobs:
            self._driver.submit(JobsDelayed(tuple(jobs), round(seconds * SECOND_NS)))
        return {*runs}

    def _cancel(self, task: str, reason: str) -> None:
        self._number -= 1
        with contextlib.suppress(Refused):  # It is tried again at the next look.
            self._driver.submit(CancelTasks(self._number, task, reason))

    def _no_answer(self, number: int, kind: str, reason: str) -> None:
        job = self._asked.pop(number)
        if kind == "UnknownSkill" and not self.agents_are_up:
            # It may be hosted in a moment: abstaining is for good.
            self._early.append(job)
            return
        now = self._waits.time()
        until = self._away.pop(job, now + RELOAD_S)
        is_away = kind == "UnknownSkill" and self._core.tasks.has_hosted(job.skill)
        if is_away and now < until and self._core.voting.is_open(job.ballot):
            self._away[job] = until
            self._has_tasks.set()
            return
        if is_away:
            reason = (
                f"its agent for {job.skill}@{job.version} is down or has another version; start "
                "or reload it. To abstain for good, host the skill and let it return None"
            )
        has_failed = is_away or kind not in NOT_HOSTED
        cast = CastAnswer(job.ballot, b"", reason=reason[:256], is_cut_short=has_failed)
        self._driver.submit(cast)


def _within(wanted: Wanted, deadline_ms: int, left_ms: int) -> Wanted:
    """Return a vote that takes no longer than its caller still waits."""
    return msgspec.structs.replace(
        wanted,
        total_ms=min(wanted.total_ms, left_ms),
        close_ms=min(wanted.close_ms, left_ms),
        deadline_ms=min(deadline_ms, left_ms),
    )


def _terms_in(origin: bytes) -> VoterTerms:
    return decoded(origin or None, VoterTerms, VoterTerms())


def _may_ask(origin: bytes) -> bool:
    """Return whether a vote has a budget that asks people for more."""
    return any(budget.asks for budget in _terms_in(origin).budgets)


def _spare_ms(wanted: Wanted) -> int:
    """Return how long a vote can wait, beside the time for voting and settling."""
    return max(0, wanted.total_ms - wanted.close_ms - LEFT_NS // MILLISECOND_NS)


def _with_callers_vector(origin: bytes) -> bytes:
    """Return the terms of voters who see what their caller has written."""
    if not (vector := SESSION.get().passed_on(has_cause=True)):
        return origin
    terms = _terms_in(origin)
    return encode(msgspec.structs.replace(terms, cause=with_vector(terms.cause, vector)))


def _ballot_of(key: str) -> bytes:
    """Return the ballot in the key of a voter's task, or of its command's call."""
    return bytes.fromhex(key.split("/")[1])


def _traceparent(ballot: bytes) -> str:
    """Return the root W3C trace context for all that voters do for a ballot."""
    trace = ballot.hex()[:32]
    return f"00-{trace}-{trace[:16]}-01"
