"""The handlers and the clients of `simulations/workloads/refunds.py`.

Invariants:
    refunds-are-answered: once faults have ended, every request of a client is answered.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from mesh.agent import Agent, Context
from mesh.local.deciding import decision_of, timing, wanted
from mesh.local.ipc.codec import encode_value
from mesh.local.messages import Accepted, Answer, Ask, LocalMessage, Refused, Submit
from mesh.local.options import Backoff
from mesh.runtime.local_server.connection import InsideLink
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.voting.commands import AskVoter
from simulations.executor.executor import HandlerExecutor
from simulations.executor.hosted_agents import HostedAgents
from simulations.handlers.attempt import ATTEMPT
from simulations.workloads.refunds import (
    NOTES,
    Acknowledged,
    PaymentBegun,
    RefundLoad,
    Voted,
    needs_bank,
)
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

AGAIN_NS = 300 * MILLISECOND_NS
PATIENCE_NS = 120 * SECOND_NS
Then = Callable[[SimulatedPeer, Any], None]


class Refunds:
    """Declares the agent, and makes its clients' requests."""

    hears = (AskVoter,)

    def __init__(self, load: RefundLoad, rng: random.Random) -> None:
        self._load = load
        self._rng = rng
        self._open: dict[object, LocalMessage] = {}
        self.is_bank_open = False
        self._agent = agent = Agent("refunds")

        @agent.skill(slots=16)
        async def judge(index: int) -> str:
            await ATTEMPT.get().work(ATTEMPT.get().rng.choice((1, 50, 2_000)))
            return "approve"

        @agent.skill(slots=16, retries=20)
        async def pay(ctx: Context, index: int) -> None:
            ATTEMPT.get().observe(PaymentBegun(index, ctx.fencing_token))
            await ATTEMPT.get().work(load.pay_ms)

        @agent.workflow(slots=16, retries=8, backoff=Backoff(0.1, most=0.1))
        async def refund(ctx: Context, index: int) -> None:
            await ctx.board.put(f"{NOTES}{index}", index)
            await ctx.sleep(index % 3)
            await ctx.decide(judge, {"index": index})
            if needs_bank(index) and not self.is_bank_open:
                raise ConnectionError("the bank is closed")
            await ctx.options(exclusive=f"account-{index}").call(pay, index=index)

    def hosted(self, peers: int, clock: Callable[[], float]) -> HostedAgents:
        """Return the agent as all peers host it."""
        names = [f"peer-{index + 1}" for index in range(peers)]
        return HostedAgents(names, self._agent, 0.0, clock, None, None, None)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Have a peer's agents answer a ballot."""
        if isinstance(event, AskVoter) and isinstance(peer.workers, HandlerExecutor):
            peer.workers.server.questions.ask_voter(event)

    def begin(self, world: World, duration_ns: int) -> None:
        """Plan the refunds."""
        for index in range(self._load.count):
            world.after(self._rng.randrange(duration_ns), partial(self._submit, world, index))

    def finish(self, world: World) -> None:
        """Wait for all answers."""
        if not world.run_until(lambda: not self._open, PATIENCE_NS, AGAIN_NS):
            raise Violation(f"refunds-are-answered: {list(self._open.values())}")

    def _submit(self, world: World, index: int) -> None:
        def told(peer: SimulatedPeer, reply: LocalMessage) -> None:
            if isinstance(reply, Accepted):
                world.observe(peer, Acknowledged(index, reply.tasks[0]))
            else:
                world.after(AGAIN_NS, partial(self._submit, world, index))

        inputs, keys = [encode_value({"index": index})], [f"refund-{index}"]
        self._send(
            world, Submit(request=1, skill="refund", inputs=inputs, keys=keys, detached=True), told
        )

    def vote(self, world: World) -> None:
        """Hold a vote as a client does, which does not ask again after a refusal."""
        began = world.now

        def told(peer: SimulatedPeer, answer: Any) -> None:
            if not isinstance(answer, Refused):
                decision = decision_of(answer)
                electors = len(decision.votes) + len(decision.missing)
                world.observe(peer, Voted(electors, decision.warning, world.now - began))
            elif answer.kind == "NoDecision":
                world.observe(peer, Voted(0, answer.message, world.now - began))

        arguments = wanted("judge", {"index": -1})
        self.ask(
            world,
            "decide",
            arguments | timing("judge", arguments, None, None, needs_all=True)[0],
            told,
        )

    def ask(self, world: World, verb: str, arguments: Any, then: Then) -> None:
        """Make a request, and pass on the value of its answer, or its refusal."""

        def told(peer: SimulatedPeer, reply: LocalMessage) -> None:
            then(peer, msgspec.msgpack.decode(reply.value) if isinstance(reply, Answer) else reply)

        self._send(world, Ask(request=1, verb=verb, arguments=encode_value(arguments)), told)

    def _send(self, world: World, message: LocalMessage, then: Then) -> None:
        """Send a request to any peer, and to another one if that dies before its first reply."""
        request = object()
        self._open[request] = message

        def receive(peer: SimulatedPeer, reply: LocalMessage) -> None:
            if self._open.pop(request, None):
                world.after(0, partial(then, peer, reply))

        def look(peer: SimulatedPeer | None = None, executor: object = None) -> None:
            if request not in self._open:
                return
            if (peer is None or peer.workers is not executor) and world.homes:
                peer = self._rng.choice(world.homes)
                executor = peer.workers
                assert isinstance(executor, HandlerExecutor), "it runs"
                executor.server.receive(InsideLink(partial(receive, peer)), message)
            world.after(AGAIN_NS, partial(look, peer, executor))

        look()
