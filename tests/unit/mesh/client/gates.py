"""Peers whose tasks end when the test lets them, so that no test has to be quicker than a sleep."""

from contextlib import AbstractContextManager
from pathlib import Path

import trio

from mesh import Agent
from mesh.runtime import builtin_agent
from tests.support.clients.fake_peer import FakePeer, running_peer

agent = Agent("gates", loop="trio")


@agent.skill(inline=True, slots=8)
async def held(gate: str) -> str:
    """Wait until a file is there, and return its name."""
    while not Path(gate).exists():  # noqa: ASYNC110, ASYNC240 - a local file
        await trio.sleep(0.005)
    return Path(gate).name


def gated_peer(folder: Path, name: str = "peer-1") -> AbstractContextManager[FakePeer]:
    """Return a peer in a thread that hosts `held` and the built-in skills."""
    return running_peer(folder, name, agents=(builtin_agent.agent, agent))
