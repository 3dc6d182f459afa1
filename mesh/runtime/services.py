"""Wires the services that answer a peer's requests, for real peers and for the simulator alike.

What needs files or processes is added by each of the two: blobs, search, SQL, events, replays, and
at a real peer all that concerns its host.
"""

from collections.abc import Callable, Coroutine, Iterable
from typing import Any, NamedTuple, Protocol

import msgspec

from mesh.core.peer import PeerCore
from mesh.local.messages import Ask
from mesh.runtime.access.tokens import TokenHost, TokenService
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.cluster.backlog import BacklogService
from mesh.runtime.local_server.cluster.restore_pause import RestorePauseService
from mesh.runtime.local_server.connection import Link
from mesh.runtime.local_server.data.actors import ActorService
from mesh.runtime.local_server.data.ballots import BallotService
from mesh.runtime.local_server.data.board import BoardService
from mesh.runtime.local_server.data.board_gate import BoardGate
from mesh.runtime.local_server.data.chains import ChainService
from mesh.runtime.local_server.data.claims import Claims
from mesh.runtime.local_server.data.elector_wait import ElectorWait
from mesh.runtime.local_server.data.joins import JoinService
from mesh.runtime.local_server.data.reactions import ReactionService
from mesh.runtime.local_server.data.registers import RegisterService
from mesh.runtime.local_server.data.topics import TopicService
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.origins import Origins
from mesh.runtime.local_server.sessions import Answerer, AttemptOf, Sessions
from mesh.runtime.local_server.tasks.copies import Copies, EraseTranscripts
from mesh.runtime.local_server.tasks.market import MarketService
from mesh.runtime.local_server.tasks.outcomes import OutcomeService
from mesh.runtime.local_server.tasks.pauses import PauseService
from mesh.runtime.local_server.tasks.questions import QuestionService
from mesh.runtime.local_server.tasks.queues import QueueService
from mesh.runtime.local_server.tasks.runs import RunService
from mesh.runtime.local_server.views.core_views import Views
from mesh.runtime.local_server.waits import Waits
from mesh.runtime.membership.token_admin import Signer, TokenAdmin
from protocols.identity import Keyring
from protocols.machine import Now
from protocols.tasks.events import TaskView


class Listener(Protocol):
    """A part of a peer that subscribes to some types of the core's events."""

    @property
    def hears(self) -> tuple[type[msgspec.Struct], ...]:
        """The types of events that are passed to `notify`."""

    def notify(self, event: msgspec.Struct) -> None:
        """Handle an event of one of the types in `hears`."""


def by_event(parts: Iterable[Listener]) -> dict[type, list[Listener]]:
    """Group listeners by the types of events that they subscribe to, keeping their order."""
    listeners: dict[type, list[Listener]] = {}
    for part in parts:
        for kind in part.hears:
            listeners.setdefault(kind, []).append(part)
    return listeners


class ServiceHost(NamedTuple):
    """What the services need of a real or simulated peer.

    Attributes:
        core: It is only read. Commands go to `driver`.
        credential: Returns this peer's current credential.
        signer: Returns the issuer's key with which this peer signs tokens.
        keyring: Verifies tokens. Neither it nor `entropy` may be one that is recorded.
        spawn: Starts a coroutine function in the background.
        log: Writes an event that does not come from the core.
        erase_transcripts: Has a member remove transcripts from its event log, if peers have one.
        is_loading: Returns whether some of the peer's own agents have yet to start.
    """

    core: PeerCore
    driver: CommandSink
    views: Views
    waits: Waits
    now: Callable[[], Now]
    credential: Callable[[], bytes]
    signer: Signer
    keyring: Keyring
    entropy: Callable[[int], bytes]
    spawn: Callable[[Callable[[], Coroutine[Any, Any, None]]], None]
    attempt_of: AttemptOf
    log: Callable[[dict[str, Any]], None]
    erase_transcripts: EraseTranscripts | None = None
    is_loading: Callable[[], bool] = bool


class Services(NamedTuple):
    """A peer's services, and those of them that its other parts use.

    Attributes:
        answers: The function that answers each request, by its verb.
        people: The same for the requests that must know which user asks.
        lookups: The function that shows a task, for each request that looks tasks up.
        listeners: The services that take events of the core.
        strong: Sends actions to the electors' log, even those that a register would take.
    """

    answers: dict[str, Answerer]
    people: dict[str, Callable[[Any, str], Any]]
    lookups: dict[str, Callable[[TaskView], Any]]
    listeners: tuple[Listener, ...]
    origins: Origins
    sessions: Sessions
    leaders: LeaderClient
    gate: BoardGate
    strong: Answerer
    electors: ElectorWait
    ballots: BallotService
    questions: QuestionService
    pauses: PauseService
    tokens: TokenService
    token_admin: TokenAdmin

    def before(self, link: Link, ask: Ask, answer: Answerer) -> Answerer:
        """Return `answer`, wrapped to run in the sender's session and to stamp the cause."""
        return self.sessions.before(link, ask, self.origins.before(link, ask, answer))


def wire_services(host: ServiceHost) -> Services:
    """Create the services of one peer. None of them runs or writes anything yet."""
    core, driver, views, waits, now = host.core, host.driver, host.views, host.waits, host.now
    leaders = LeaderClient(core, driver, waits)
    gate = BoardGate(core.board.freshness, now, waits)
    claims = Claims(core, driver, leaders, waits)
    board = BoardService(core.board, driver, now, views, waits, claims)
    strong = board.verbs()["strong"]
    registers = RegisterService(driver, waits, leaders, views.absent_electors)
    chains = ChainService(core, driver, leaders, board, gate, registers, waits)
    electors = ElectorWait(core, strong, now, waits)
    ballots = BallotService(core, driver, views, electors, waits)
    outcomes = OutcomeService(driver, views.name_of, waits)
    copies = Copies(core, driver, leaders, waits, host.erase_transcripts)
    runs = RunService(driver, views.name_of, waits, chains, copies)
    questions = QuestionService(driver, views, host.credential, waits)
    pauses = PauseService(core, leaders, driver, views.name_of, waits)
    market = MarketService(core, driver, now, waits, host.is_loading)
    origins = Origins(core, driver, host.attempt_of, chains, waits, host.log)
    tokens = TokenService(
        TokenHost(
            core.trust, host.keyring, leaders, lambda: core.clock.date(now()), host.entropy,
            waits.sleep, host.spawn,
        )
    )  # fmt: skip
    token_admin = TokenAdmin(tokens, host.signer, views.name_of(core.peer))
    joins = JoinService(core, leaders, host.spawn)
    queues = QueueService(core, driver, leaders, waits)
    answers: dict[str, Answerer] = {
        "peers": lambda _: views.peers(),
        "skills": lambda _: views.skills(),
        "skill": views.skill,
        "outcome": outcomes.outcome,
        **runs.verbs(),
        **gate.verbs(),
        **gate.before(board.verbs()),
        **chains.verbs(),
        **ballots.verbs(),
        **BacklogService(core, driver, leaders).verbs(),
        **queues.verbs(),
        **TopicService(core, leaders).verbs(),
        **ReactionService(core, leaders).verbs(),
        **joins.verbs(),
        **ActorService(leaders).verbs(),
        **RestorePauseService(leaders, electors.accept).verbs(),
    }
    return Services(
        answers=registers.verbs(answers),
        people=questions.verbs() | pauses.verbs() | market.verbs() | token_admin.verbs(),
        lookups={"task": views.task, "tasks": views.listed, "why": views.why},
        listeners=(
            origins, board, questions, outcomes, runs, registers, ballots, leaders, pauses, gate,
            market, chains, joins, queues,
        ),
        origins=origins,
        sessions=Sessions(core, driver, board.vectors, host.attempt_of),
        leaders=leaders,
        gate=gate,
        strong=strong,
        electors=electors,
        ballots=ballots,
        questions=questions,
        pauses=pauses,
        tokens=tokens,
        token_admin=token_admin,
    )  # fmt: skip
