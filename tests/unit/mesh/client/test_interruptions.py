"""A client that is interrupted anywhere, by Ctrl-C or the handler of a signal, and used on."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mesh.client import Client, ConnectionLost
from tests.support.clients.fake_peer import FakePeer
from tests.support.clients.interruptions import (
    Interrupted,
    accepted,
    cancelled,
    interrupt,
    signalled,
)
from tests.support.processes.rig import until
from tests.unit.mesh.client.gates import gated_peer


@pytest.fixture
def peers(tmp_path: Path) -> Iterator[tuple[FakePeer, FakePeer]]:
    with gated_peer(tmp_path, "peer-1") as first, gated_peer(tmp_path, "peer-2") as second:
        yield first, second


@pytest.fixture
def client(peers: tuple[FakePeer, FakePeer]) -> Iterator[Client]:
    with Client(address=[peer.socket for peer in peers]) as connected:
        yield connected


def test_an_interrupted_call_is_stopped_and_never_made_again(
    peers: tuple[FakePeer, FakePeer], client: Client
) -> None:
    first, second = peers
    with pytest.raises(Interrupted), signalled(interrupt, accepted(first, client)):
        client.call("sleep", seconds=30)
    assert client.call("echo", n=1) == {"n": 1}
    assert client.home == "peer-1"
    until(lambda: cancelled(first), "the cancel")
    assert cancelled(first) == list(first.driver.tasks)[:1]
    assert len(first.driver.tasks) == 2
    assert not second.driver.tasks


def test_a_call_with_a_key_of_its_callers_goes_on(
    peers: tuple[FakePeer, FakePeer], client: Client
) -> None:
    """Somebody else may wait for the same task."""
    first, _ = peers
    shared, gate = client.options(key="shared"), first.folder / "gate"
    with pytest.raises(Interrupted), signalled(interrupt, lambda: first.driver.executions):
        shared.call("held", gate=str(gate))
    gate.touch()
    assert shared.call("held", gate=str(gate)) == "gate"
    assert first.driver.executions == 1
    assert not cancelled(first)


def test_an_interrupted_wait_for_a_handle_is_taken_up_again(
    peers: tuple[FakePeer, FakePeer], client: Client
) -> None:
    first, _ = peers
    gate = first.folder / "gate"
    handle = client.submit("held", gate=str(gate))
    with pytest.raises(Interrupted), signalled(interrupt, lambda: first.driver.executions):
        handle.result()
    gate.touch()
    assert handle.result(10) == "gate"
    assert first.driver.executions == 1


@pytest.mark.parametrize("where", ["receive", "take_outgoing", "submit"])
def test_an_interruption_in_the_middle_of_anything_costs_the_connection_alone(
    peers: tuple[FakePeer, FakePeer], client: Client, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    _first, second = peers
    handle = client.submit("sleep", seconds=0.05)
    core = client._core  # noqa: SLF001 - the interrupt must come at this very place
    whole = getattr(core, where)

    def interrupted(*arguments: Any) -> None:
        monkeypatch.setattr(core, where, whole)
        whole(*arguments)
        raise KeyboardInterrupt

    monkeypatch.setattr(core, where, interrupted)
    with pytest.raises(KeyboardInterrupt):
        client.call("echo", n=1)
    assert handle.result(10) == 0.05
    assert client.call("echo", n=2) == {"n": 2}
    assert client.home == "peer-1"
    assert not second.driver.tasks


def test_a_question_that_is_interrupted_is_given_up_by_its_peer(
    peers: tuple[FakePeer, FakePeer], client: Client
) -> None:
    first, _ = peers
    with pytest.raises(Interrupted), signalled(interrupt, first.driver.ponders.is_set):
        client.board.sql("select 1")
    assert first.driver.has_given_up.wait(5)
    assert client.call("echo", n=1) == {"n": 1}
    assert client.home == "peer-1"


def test_a_signals_handler_cancels_what_is_waited_for(
    peers: tuple[FakePeer, FakePeer], client: Client
) -> None:
    first, _ = peers
    handle = client.submit("sleep", seconds=30)
    with signalled(handle.cancel, lambda: first.driver.executions):
        assert handle.outcome(20).state == "cancelled"


def test_a_signals_handler_may_use_the_client_that_it_interrupts(
    peers: tuple[FakePeer, FakePeer], client: Client
) -> None:
    first, _ = peers
    gate = first.folder / "gate"
    got: list[Any] = []
    early = client.submit("sleep", seconds=0.01)

    def use() -> None:
        got.append(client.call("echo", n=1))
        got.extend(client.map("echo", [{"n": 2}, {"n": 3}]))
        got.append(early.result(10))
        gate.touch()

    with signalled(use, lambda: first.driver.executions == 2):
        assert client.call("held", gate=str(gate)) == "gate"
    assert got == [{"n": 1}, {"n": 2}, {"n": 3}, 0.01]
    assert first.driver.executions == 5


def test_a_signals_handler_may_close_the_client(
    peers: tuple[FakePeer, FakePeer], client: Client
) -> None:
    first, _ = peers
    with (
        signalled(client.close, lambda: first.driver.executions),
        pytest.raises(ConnectionLost, match="closed"),
    ):
        client.call("sleep", seconds=30)
