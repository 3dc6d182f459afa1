"""A starved peer refuses new tasks, and clients cannot take all of a peer's time."""

from functools import partial
from unittest import mock

import pytest
import trio

from mesh.local.messages import NIL, Submit
from mesh.runtime.local_server.client_turns import ROUND_S, ClientTurns
from mesh.runtime.local_server.connection import InsideLink
from mesh.runtime.local_server.server import LocalServer
from mesh.runtime.overload import WINDOW_S, Overload


class Peer:
    def __init__(self):
        self.now, self.refusals = 100.0, []
        self.flooder, self.bystander = (InsideLink(self.refusals.append) for _ in range(2))
        self.overload = Overload(lambda: self.now)
        self.driver, part = mock.MagicMock(), mock.MagicMock()
        self.server = LocalServer(
            self.driver, part, welcome=part, answers={}, lookups={}, find_peer=part, name_of=part,
            overload=self.overload,
        )  # fmt: skip

    def lag(self, waits, every_s, wait_s):
        for _ in range(waits):
            self.now += every_s
            self.overload.waited(wait_s)

    def takes(self, count=1, link=None, **fields):
        self.driver.reset_mock()
        message = Submit(request=1, skill="echo", inputs=[NIL] * count, **fields)
        self.server.receive(link or self.flooder, message)
        return self.driver.submit.called


@pytest.mark.parametrize(
    "lag",
    [(100, 0.2, 0.2), (20, 1, 0.4), (1, 90, 90), (500, 0.001, 60)],
    ids=["always a little late", "often late", "paused", "paused with many clients"],
)
def test_a_peer_that_is_loaded_or_was_paused_takes_everything(lag):
    peer = Peer()
    peer.lag(*lag)
    assert all(peer.takes(256) for _ in range(3))


def test_a_starved_peer_refuses_tasks_other_than_children_until_it_has_caught_up():
    peer = Peer()
    peer.lag(8, 0.5, 0.45)
    assert peer.takes(256)
    assert not peer.takes()
    (refusal,) = peer.refusals
    assert refusal.kind == "Busy"
    assert 1000 <= refusal.retry_after_ms <= 3000
    assert peer.takes(parent="t", attempt=1)
    assert not peer.takes(again=True)
    peer.now += WINDOW_S / 2
    assert all(peer.takes(256) for _ in range(3))


def test_a_starved_peer_takes_a_light_load():
    peer = Peer()
    for _ in range(20):
        peer.lag(1, 1, 1)
        assert all(peer.takes() for _ in range(5))
    assert peer.overload.is_starved


@pytest.mark.parametrize("batch", [1, 256])
def test_a_flood_does_not_use_up_the_allowance_of_an_occasional_caller(batch):
    peer = Peer()
    peer.lag(5, 1, 1)
    for _ in range(5):
        peer.lag(1, 0.5, 1)
        assert sum(peer.takes(batch) for _ in range(20)) <= 12
        assert peer.takes(link=peer.bystander)


async def test_other_work_runs_between_the_turns_of_many_clients():
    arrived, served, waits, gaps = [], [], [], []
    turns = ClientTurns(waits.append, lambda: len(served) * ROUND_S / 2.5)

    async def client(number):
        arrived.append(number)
        await turns.take(number, partial(served.append, number))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(turns.run)
        for number in range(100):
            nursery.start_soon(client, number)
        while (before := len(served)) < 100:
            await trio.lowlevel.checkpoint()
            gaps.append(len(served) - before)
        nursery.cancel_scope.cancel()
    assert served == arrived
    assert max(gaps) <= 6
    assert max(waits) > 30 * ROUND_S
