"""A home peer that drains takes no new tasks: the client finds another one, and loses nothing."""

from pathlib import Path

import pytest

from mesh.client import Client
from mesh.client.core import DRAINING, ClientCore, ClientTask
from mesh.client.homes import Homes
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.messages import Accepted, Settled, SettledTask
from mesh.local.messages import Refused as RefusedMessage
from mesh.local.options import Options
from tests.support.clients.fake_peer import FakePeer
from tests.unit.mesh.client.gates import gated_peer


class Talk:
    """A core, and the numbers of its submissions."""

    def __init__(self) -> None:
        self.core = ClientCore("run")
        self.core.connected()
        self.requests = 0

    def submit(self, **options) -> ClientTask:
        order = self.core.order("echo", Options(**options), collect=False)
        entry = self.core.entry(order, 0, encode_inputs({}))
        self.core.submit([entry])
        self.requests += 1
        return entry

    def accept(self, task: str) -> None:
        self.core.receive(Accepted(request=self.requests, tasks=[task]))

    def turn_away(self, **fields) -> None:
        self.core.receive(
            RefusedMessage(request=self.requests, kind=DRAINING, message="it drains", **fields)
        )

    def settle(self, task: str) -> None:
        self.core.receive(Settled(tasks=[SettledTask(task=task, state="done")]))


def test_what_a_draining_home_does_not_take_goes_to_another_one() -> None:
    talk, homes = Talk(), Homes()
    entry = talk.submit()
    talk.turn_away()
    assert homes.must_leave(talk.core, "a")
    homes.lost("a")
    assert homes.in_order(["a", "b", "c"]) == ["b", "c", "a"]
    talk.core.take_outgoing()
    talk.core.disconnected()
    talk.core.connected()
    assert talk.core.take_outgoing()
    talk.requests += 1
    talk.accept("t")
    talk.settle("t")
    assert isinstance(entry.outcome, SettledTask)


def test_a_client_stays_until_what_its_draining_home_took_has_ended() -> None:
    """At another home it would be run a second time."""
    talk, homes = Talk(), Homes()
    first = talk.submit()
    talk.accept("t")
    second = talk.submit()
    talk.turn_away()
    assert not homes.must_leave(talk.core, "a")
    talk.settle("t")
    assert isinstance(first.outcome, SettledTask)
    assert homes.must_leave(talk.core, "a")
    assert second.outcome is None


@pytest.mark.parametrize("peers", [["a"], ["a", "b", "c"]])
def test_a_task_is_refused_if_all_peers_are_draining(peers: list[str]) -> None:
    talk, homes = Talk(), Homes()
    entry = talk.submit()
    visited, home = [], peers[0]
    while entry.outcome is None:
        visited.append(home)
        talk.turn_away()
        if homes.must_leave(talk.core, home):
            talk.core.disconnected()
            talk.core.connected()
            talk.requests += 1
            homes.lost(home)
            home = homes.in_order(peers)[0]
    assert set(visited) == set(peers)
    assert len(visited) == len(peers) + 1
    assert str(entry.outcome) == "Draining: it drains"
    assert talk.core.rejection is None


def refused_everywhere(talk: Talk, **fields) -> None:
    homes = Homes()
    talk.turn_away(**fields)
    assert homes.must_leave(talk.core, "a")
    talk.core.connected()
    talk.requests += 1
    talk.turn_away(**fields)
    assert not homes.must_leave(talk.core, "a")
    talk.core.take_outgoing()


def test_a_task_waits_for_a_peer_that_may_restart() -> None:
    talk = Talk()
    entry = talk.submit()
    refused_everywhere(talk, retry_after_ms=500)
    talk.core.resubmit(talk.core.due())
    assert entry.outcome is None
    assert talk.core.take_outgoing()


def test_a_task_is_refused_as_draining_when_its_patience_is_over() -> None:
    talk = Talk()
    entry = talk.submit(patience=30)
    refused_everywhere(talk)
    assert entry.outcome is None
    assert talk.core.until(entry) == entry.order.busy_since + 30
    talk.core.expire(entry)
    assert entry.outcome.kind == DRAINING


def leave(peer: FakePeer) -> None:
    assert peer.driver.server is not None
    peer.call(peer.driver.server.leave)


def test_a_peer_that_has_left_the_mesh_is_no_home_unless_all_have(tmp_path: Path) -> None:
    with gated_peer(tmp_path, "a") as first, gated_peer(tmp_path, "b") as second:
        addresses = [first.socket, second.socket]
        with Client(address=addresses) as client:
            handle = client.submit("held", gate=str(tmp_path / "gate"))
            leave(first)
            (tmp_path / "gate").touch()
            assert handle.result() == "gate", "it is submitted again"
            assert (client.home, second.driver.executions) == ("b", 1)
        with Client(address=addresses) as client:
            assert client.home == "b"
        leave(second)
        with Client(address=addresses) as client:
            assert client.call("echo", text="hi") == {"text": "hi"}
