"""The models as agents of a `LocalMesh`, whose real peers and market run in virtual time."""

from mesh import Agent, Bid, Context
from mesh.agent.failures.outages import blame_provider
from mesh.testing import LocalMesh
from tests.benchmarks.market.answers import MODELS
from tests.benchmarks.market.trial import (
    CONFIDENCE,
    HALF_WAY,
    LARGEST,
    NEWCOMER,
    TASKS,
    USD_PER_ERROR,
    Routing,
    Trial,
)

PAUSE_S = 1.0
"""The virtual time between a result and the next task."""


def _agent(name: str, trial: Trial, states_worth: bool) -> Agent:
    agent = Agent(name)

    @agent.skill(**{"usd_per_second": 0, "usd_per_error": USD_PER_ERROR} if states_worth else {})
    async def answer(ctx: Context, kind: str, at: int) -> str:
        if name not in trial.available(at):
            blame_provider(error := ConnectionError("no credit is left"), name, may_pass=False)
            raise error
        ctx.spend(usd=trial.usd(name, at))
        return name

    @agent.quote(answer)
    async def quote(kind: str) -> Bid:
        return Bid(usd=trial.prices[name, kind], confidence=CONFIDENCE, category=kind)

    return agent


def market(trial: Trial, states_worth: bool = True) -> Routing:
    """Leave the choice to the market. It learns of the outage only by the attempts that fail.

    Unless the skill `states_worth`, the market is not told what a second and an error cost.
    """
    agents = {name: _agent(name, trial, states_worth) for name in MODELS}
    hosts = {"peer-2": [agents.pop(LARGEST)], "peer-3": [agents.pop(NEWCOMER)]}
    tasks, routing = [], Routing()
    with LocalMesh(agents={"peer-1": list(agents.values()), **hosts}, seed=trial.seed) as mesh:
        mesh.kill("peer-3")
        for at in range(TASKS):
            if at == HALF_WAY:
                mesh.restart("peer-3")
            if (due := trial.feedback_due(at)) is not None:
                mesh.client.feedback(tasks[due], score=float(trial.is_right(routing[due], due)))
            handle = mesh.client.submit("answer", kind=trial.tasks[at].kind, at=at)
            tasks.append(handle.id)
            routing.append(handle.result())
            mesh.run(PAUSE_S)
    return routing
