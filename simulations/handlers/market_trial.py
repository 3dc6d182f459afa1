"""The agents of `experiments/market.py`, and a mesh in which they answer questions."""

import random
from collections import Counter
from contextlib import closing
from functools import partial
from itertools import count
from typing import NamedTuple

from mesh.agent import Agent, Bid
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.commands import SubmitTasks, TaskSpec
from simulations.executor.executor import HandlerExecutor
from simulations.executor.hosted_agents import HostedAgents
from simulations.workloads.programs import encoded
from simulations.world.world import World

TOPICS = ("easy", "databases", "networks", "hard")
DISPATCHER, QUOTES, ROUND_ROBIN, LEAST_LOADED = POLICIES = (
    "all-knowing dispatcher", "quotes", "round robin", "least loaded",
)  # fmt: skip
ATTEMPT_S, INTERVAL_NS = 0.1, 50 * MILLISECOND_NS
RETRIES = 200


class Specialist(NamedTuple):
    """An agent's cost, its chance of a right answer for each topic, and what it claims instead."""

    cost: float
    chances: tuple[float, ...]
    claim: float | None = None


SPECIALISTS = {
    "small": Specialist(0.5, (0.95, 0.2, 0.2, 0.05)),
    "databases": Specialist(1.5, (0.8, 0.95, 0.2, 0.1)),
    "networks": Specialist(1.5, (0.8, 0.2, 0.95, 0.1)),
    "large": Specialist(5.0, (0.98, 0.9, 0.9, 0.9)),
    "overclaimer": Specialist(1.0, (0.5, 0.15, 0.15, 0.1), claim=0.99),
}


class Trial:
    """One mesh that answers questions under one policy."""

    def __init__(self, policy: str, seed: int) -> None:
        self._policy = policy
        self._seed = seed
        self._requests = count(1)
        self._turns = count()
        self._tries: Counter[tuple[int, str]] = Counter()
        self._answered: set[int] = set()
        hosts = {f"peer-{at + 1}": self._agent(name) for at, name in enumerate(SPECIALISTS)}
        self._agents = HostedAgents(
            list(hosts), hosts, ATTEMPT_S, lambda: self._world.now / SECOND_NS, None, None, None,
            is_bare=True,
        )  # fmt: skip
        executor = partial(HandlerExecutor, self._agents)
        self._world: World = World(seed, len(hosts), None, make_executor=executor)

    def _agent(self, name: str) -> Agent:
        agent, (cost, chances, claim) = Agent(name), SPECIALISTS[name]

        @agent.skill(slots=4, backoff=0.05)
        def answer(number: int, topic: int) -> None:
            self._tries[number, name] += 1
            # Each policy meets the same luck.
            luck = random.Random(f"{self._seed} {number} {name} {self._tries[number, name]}")
            if luck.random() < chances[topic]:
                self._answered.add(number)
                return
            if self._policy != QUOTES:
                self._world.after(round(ATTEMPT_S * SECOND_NS), partial(self._ask, number, topic))
            raise ValueError("the answer is wrong")

        if self._policy == QUOTES:
            agent.quote(answer)(lambda topic: Bid(cost=cost, confidence=claim or chances[topic]))
        return agent

    def _ask(self, number: int, topic: int) -> None:
        peers, strategy, to = self._world.peers, "direct", b""
        if self._policy == DISPATCHER:
            prices = [each.cost / each.chances[topic] for each in SPECIALISTS.values()]
            to = peers[prices.index(min(prices))].peer
        elif self._policy == ROUND_ROBIN:
            to = peers[next(self._turns) % len(peers)].peer
        else:
            strategy = "auction" if self._policy == QUOTES else "least_loaded"
        request = next(self._requests)
        spec = TaskSpec(
            "answer", encoded({"number": number, "topic": topic}), key=str(request),
            strategy=strategy, to=to, retries=RETRIES * (self._policy == QUOTES),
        )  # fmt: skip
        self._world.requests[request] = (spec,)
        refusal = peers[0].submit(SubmitTasks(request, (spec,)))
        assert refusal is None, refusal

    def run(self, questions: int) -> Counter[str]:
        """Return how many attempts each agent has made until all answers were right."""
        world, rng = self._world, random.Random(self._seed)
        with closing(self._agents):
            for peer in world.peers:
                peer.start(self._agents.skills[peer.name])
            world.run(3 * SECOND_NS)
            for number in range(questions):
                self._ask(number, rng.randrange(len(TOPICS)))
                world.run(INTERVAL_NS)
            is_done = world.run_until(
                lambda: len(self._answered) == questions, 600 * SECOND_NS, SECOND_NS
            )
        assert is_done, f"some questions were never answered under {self._policy}"
        return Counter(name for _, name in self._tries.elements())
