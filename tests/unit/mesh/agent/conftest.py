"""The event loops on which a worker runs its handlers."""

import threading

import pytest

from mesh.agent.process.loop import LoopHost


@pytest.fixture(scope="module", params=["asyncio", "trio"])
def loop(request: pytest.FixtureRequest) -> LoopHost:
    host = LoopHost(request.param)
    threading.Thread(target=host.run, daemon=True).start()
    return host
