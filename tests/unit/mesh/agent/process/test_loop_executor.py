"""The handlers of a worker share asyncio's default executor without blocking each other."""

import asyncio
import threading

from mesh.agent.process.loop import LoopHost

MORE_THAN_ASYNCIO_HAS = 40


def test_functions_that_wait_for_each_other_all_get_a_thread():
    loop, all_there = LoopHost("asyncio"), threading.Barrier(MORE_THAN_ASYNCIO_HAS, timeout=60)
    threading.Thread(target=loop.run, daemon=True).start()

    async def meet():
        waits = (asyncio.to_thread(all_there.wait) for _ in range(all_there.parties))
        return await asyncio.gather(*waits)

    assert sorted(loop.call(meet)) == list(range(all_there.parties))
