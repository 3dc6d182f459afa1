"""Meshes whose queues are paged out early."""

from contextlib import ExitStack

import pytest

from mesh.core.settings import CoreSettings
from protocols.tasks.parameters import TaskParameters
from tests.behaviour.queue.depot import agent, started
from tests.support.local_mesh.token_mesh import TokenMesh

SMALL = CoreSettings(tasks=TaskParameters(resident_tasks=4, portion_tasks=16))


@pytest.fixture
def start():
    started.clear()
    with ExitStack() as stack:
        yield lambda peers=3, **takes: stack.enter_context(
            TokenMesh(peers=peers, agents=agent, takes=takes, settings=SMALL)
        )
