"""A gateway's wait for an answer, while data is moving and while it is not."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest

from mesh.client.calls.async_requests import PROGRESS_S
from mesh.client.pool import PooledClient


@pytest.mark.parametrize("is_moving", [False, True])
def test_the_wait_starts_again_while_data_moves_but_not_for_ever(is_moving):
    core, times = SimpleNamespace(moved_at=0.0), itertools.count(0, PROGRESS_S / 4)

    def clock():
        core.now = next(times)
        core.moved_at = (core.now + PROGRESS_S / 4) * is_moving
        return core.now

    async def wait():
        async with PooledClient.timeout(client, 0.001):
            await asyncio.Event().wait()

    core.clock = clock
    client = SimpleNamespace(_transport=SimpleNamespace(usable=lambda: SimpleNamespace(core=core)))
    with pytest.raises(TimeoutError):
        asyncio.run(wait())
    assert core.now == PROGRESS_S * (1.25 if is_moving else 0.25)
