"""Answers requests to one simulated peer, using the production services.

This covers the blackboard, its strongly consistent part, ballots, blobs, SQL and similarity search.
Each reply is sent once what it waits for has happened in virtual time.
"""

from collections.abc import Callable, Coroutine
from contextvars import copy_context
from typing import Any

import msgspec

from mesh.local.ipc.codec import WITHDRAW
from mesh.local.messages import Ask, LocalMessage, Refused
from mesh.runtime.access.tokens import TokenHost, TokenService
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.answer_warnings import collect_warnings
from mesh.runtime.local_server.cluster.backlog import BacklogService
from mesh.runtime.local_server.cluster.restore_pause import PauseService
from mesh.runtime.local_server.connection import Link
from mesh.runtime.local_server.data.actors import ActorService
from mesh.runtime.local_server.data.ballots import BallotService
from mesh.runtime.local_server.data.board import BoardService
from mesh.runtime.local_server.data.board_gate import BoardGate, answer_of
from mesh.runtime.local_server.data.chains import ChainService
from mesh.runtime.local_server.data.claims import Claims
from mesh.runtime.local_server.data.elector_wait import ElectorWait
from mesh.runtime.local_server.data.reactions import ReactionService
from mesh.runtime.local_server.data.registers import RegisterService
from mesh.runtime.local_server.data.topics import TopicService
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.origins import Origins
from mesh.runtime.local_server.sessions import AttemptOf, Sessions
from mesh.runtime.local_server.tasks.copies import Copies
from mesh.runtime.local_server.tasks.market import MarketService
from mesh.runtime.local_server.tasks.outcomes import OutcomeService
from mesh.runtime.local_server.tasks.questions import QuestionService
from mesh.runtime.local_server.tasks.queue import QueueService
from mesh.runtime.local_server.tasks.runs import RunService
from mesh.runtime.local_server.tasks.token_limits import token_limits
from mesh.runtime.local_server.token_link import TokenLink
from mesh.runtime.local_server.views.core_views import Views
from mesh.runtime.membership.token_admin import TokenAdmin
from protocols.credentials import decode_chain
from protocols.errors import Refused as RefusedCommand
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import TokenLimits
from protocols.tasks.messages import OPEN
from protocols.voting.commands import AskVoter
from simulations.executor.blobs import VirtualBlobs
from simulations.executor.coroutines import ENDED, DrivenCoroutine
from simulations.executor.queries import EventFiles, VirtualQueries
from simulations.executor.virtual_replays import VirtualReplays
from simulations.executor.waits import After, VirtualWaits
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

UP_S = 0.001
"""The seconds after its start at which a peer learns the electors and its agents are ready."""
TESTER = "tester"
"""The system user who answers questions."""


class VirtualServices:
    """Answers the local protocol's ``ask`` commands at one running simulated peer."""

    def __init__(
        self,
        world: World,
        peer: SimulatedPeer,
        driver: CommandSink,
        views: Views,
        files: EventFiles | None,
        after: After,
        attempt_of: AttemptOf,
    ) -> None:
        """Takes the peer, its command sink and views, the event files, and a timer function.

        Without `files`, it answers only for people's questions, messages, leaders and entries.
        """
        core = peer.core
        assert core is not None, "it belongs to a peer that runs"
        self._core = core
        self._after = after
        waits = VirtualWaits(world, after)
        leaders = LeaderClient(core, driver, waits)
        self.tokens = TokenService(
            TokenHost(
                core.trust, peer.keyring, leaders, peer.date, world.entropy, waits.sleep,
                lambda work: after(0, lambda: self.run(work(), _raise_error)),
            )
        )  # fmt: skip
        signer = (world.issuer, decode_chain(peer.credential)[0].issuer)
        self._people = QuestionService(driver, views, lambda: peer.credential, waits)
        admin = TokenAdmin(self.tokens, lambda: signer, views.name_of(core.peer), core.version)
        self.queue = queue = QueueService(core, leaders, driver, views.name_of, waits)
        market = MarketService(core, driver, peer.clock, waits)
        self._personal = self._people.verbs() | admin.verbs() | queue.verbs() | market.verbs()
        gate = BoardGate(core.board.freshness, peer.clock, waits)
        registers = RegisterService(driver, waits, leaders)
        claims = Claims(core, driver, leaders, waits)
        board = BoardService(core.board, driver, peer.clock, views, waits, claims)
        chains = ChainService(core, driver, leaders, board, gate, registers, waits)
        self._origins = Origins(core, driver, registers, attempt_of, chains, waits)
        self.sessions = Sessions(core, driver, board.vectors, attempt_of)
        self._verbs: dict[str, Callable[[Any], Any]] = {
            **gate.verbs(),
            **gate.before(board.verbs()),
            **chains.verbs(),
            **BacklogService(core, driver, leaders).verbs(),
            **TopicService(core, leaders).verbs(),
            **ReactionService(core, leaders).verbs(),
            **ActorService(leaders).verbs(),
            WITHDRAW: lambda _: {"withdrawn": False},
        }
        self._listeners: list[Callable[[msgspec.Struct], None]] = [
            board.notify,
            gate.notify,
            self._people.notify,
            queue.notify,
            market.notify,
            leaders.notify,
            chains.notify,
            registers.notify,
        ]
        if files is None:
            return
        electors = ElectorWait(core, board.verbs()["strong"], peer.clock, waits)
        self._ballots = BallotService(core, driver, views, electors, waits)
        blobs = VirtualBlobs(peer, driver.submit, views.find_peer, after)
        outcomes = OutcomeService(driver, views.name_of, waits)
        runs = RunService(
            driver, views.name_of, waits, chains, Copies(core, driver, leaders, waits)
        )
        queries = VirtualQueries(
            core, peer, views, files, waits, driver, board.verbs()["strong"], gate
        )
        self._verbs |= {
            **self._ballots.verbs(),
            **PauseService(leaders, electors.accept).verbs(),
            **blobs.verbs(),
            **gate.before(queries.verbs()),
            **runs.verbs(),
            "outcome": outcomes.outcome,
        }
        self._verbs = registers.verbs(self._verbs)
        self._verbs["replay"] = VirtualReplays(peer, self._verbs).replay
        self._listeners = [
            board.notify, blobs.notify, self._people.notify, outcomes.notify, queries.notify,
            runs.notify, registers.notify, self._notify_ballots, leaders.notify, queue.notify,
            gate.notify, market.notify, chains.notify,
        ]  # fmt: skip

        def begin() -> None:
            self._ballots.adopt(world.bundle)
            self._ballots.adopt(core.voting.bundle)
            self._ballots.agents_came_up()
            self.run(electors.run(), _raise_error)
            self.run(self._ballots.watch_tasks(), _raise_error)

        after(UP_S, begin)

    def notify(self, event: msgspec.Struct) -> None:
        """Passes an event of the peer's core on to all services."""
        self._origins.notify(event)
        for listener in self._listeners:
            listener(event)

    def _notify_ballots(self, event: msgspec.Struct) -> None:
        if isinstance(event, BallotService.hears):
            # Some of these are followed by a command, and the core is in the middle of a step.
            self._after(0, lambda: self._ballots.notify(event))

    def question(self, question: str) -> dict[str, Any] | None:
        """Returns the open question with this id, or None if this peer does not store it."""
        view = self._core.tasks.question(question)
        return self._people.shown(view) if view is not None and view.state == OPEN else None

    def ask_voter(self, job: AskVoter) -> None:
        """Has this peer's own agents answer a ballot."""

        def ask() -> None:
            self._ballots.execute(job)

        self._after(0, ask)

    def knows(self, verb: str) -> bool:
        """Returns whether this peer answers the command named `verb`."""
        return verb in self._verbs or verb in self._personal

    def answer(self, link: Link, asked: Ask, arguments: Any) -> None:
        """Answers a question, at once or when what it waits for has happened."""
        warnings: list[str] = []

        def service(arguments: Any) -> Any:
            if asked.verb in self._personal:
                return self._personal[asked.verb](arguments, user_of(link))
            return self._verbs[asked.verb](arguments)

        async def ask() -> Any:
            collect_warnings(warnings)
            stamped = self._origins.before(link, asked, service)
            answer = self.sessions.before(link, asked, stamped)(arguments)
            return await answer if hasattr(answer, "__await__") else answer

        self.run(ask(), lambda ended: link.send(_reply(asked.request, ended, warnings)))

    def with_limits(self, then: Callable[[TokenLimits], None]) -> None:
        """Calls `then` with the limits of the live tokens."""

        async def ask() -> None:
            then(await token_limits(self._personal["token-list"]))

        self.run(ask(), _raise_error)

    def run(self, work: Coroutine[Any, Any, Any], then: Callable[[DrivenCoroutine], None]) -> None:
        """Runs a service's coroutine in virtual time, and calls `then` when it has ended."""

        def step(coroutine: DrivenCoroutine) -> None:
            trap = coroutine.step()
            if trap is ENDED:
                then(coroutine)
            else:
                coroutine.waits_for = trap
                trap.join(coroutine)

        step(
            DrivenCoroutine(
                work, copy_context(), lambda coroutine: self._after(0, lambda: step(coroutine))
            )
        )


def _raise_error(ended: DrivenCoroutine) -> None:
    if ended.error is not None:
        raise ended.error


def user_of(link: Link) -> str:
    """Returns the person behind a connection."""
    return link.user if isinstance(link, TokenLink) else TESTER


def _reply(request: int, coroutine: DrivenCoroutine, warnings: list[str]) -> LocalMessage:
    error = coroutine.error
    if error is None:
        return answer_of(request, coroutine.value, tuple(warnings))
    if not isinstance(error, RefusedCommand):
        raise error
    retry_ns = error.retry_after_ns
    retry_ms = -1 if retry_ns is None else max(1, retry_ns // MILLISECOND_NS)
    return Refused(request=request, kind=error.kind, message=error.message, retry_after_ms=retry_ms)
