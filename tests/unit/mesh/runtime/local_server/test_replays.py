"""A peer passes a replay to the worker that hosts the version, and never waits for it for ever."""

import pytest
import trio
import trio.testing

from mesh.local.messages import Replayed
from mesh.runtime.local_server.connection import InsideLink
from mesh.runtime.local_server.tasks.replays import REPLAYS_LIMIT, ReplayService
from protocols.errors import Refused

ASKED = {"skill": "order", "version": "2", "task": "t"}


def hosted(*, is_able=True):
    sent = []
    worker = InsideLink(sent.append)
    service = ReplayService(lambda skill, version: [worker] if version == "2" else [], "anna")
    if is_able:
        service.able.add(worker)
    return service, worker, sent


@pytest.mark.parametrize(("version", "is_able"), [("3", True), ("2", False)])
async def test_a_peer_without_a_worker_that_can_replay_refuses(version, is_able):
    service, _, sent = hosted(is_able=is_able)
    with pytest.raises(Refused, match="anna has no worker"):
        await service.replay({**ASKED, "version": version})
    assert sent == []


async def test_only_the_worker_that_was_asked_can_answer(nursery):
    service, worker, sent = hosted()

    async def answer():
        service.replayed(InsideLink(print), Replayed(request=sent[0].request))
        await trio.lowlevel.checkpoint()
        service.replayed(worker, Replayed(request=sent[0].request, differences=["one"]))

    nursery.start_soon(answer)
    assert (await service.replay(ASKED))["differences"] == ["one"]


@pytest.mark.parametrize("ends", [True, False])
async def test_replays_are_limited_and_end_with_their_worker_or_in_time(autojump_clock, ends):
    service, worker, _ = hosted()
    kinds = []

    async def replay():
        with pytest.raises(Refused) as caught:
            await service.replay(ASKED)
        kinds.append(caught.value.kind)

    async with trio.open_nursery() as nursery:
        for _ in range(REPLAYS_LIMIT + 1):
            nursery.start_soon(replay)
        await trio.testing.wait_all_tasks_blocked()
        if ends:
            service.forget(worker)
    assert kinds == ["Busy", *["NoAnswer"] * REPLAYS_LIMIT]
    assert (trio.current_time() == 0) == ends
