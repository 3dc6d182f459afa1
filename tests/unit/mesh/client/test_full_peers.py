"""Peers that take no more clients for now: a refusal that says when to come again."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import anyio
import pytest

from mesh.client import AsyncClient, Client, Refused, transport
from mesh.client.core import ClientCore, Question
from mesh.client.homes import Homes, tries
from mesh.local.errors import NoPeer
from mesh.local.ipc.codec import for_peer, pack
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.messages import Ping, Pong, Submit, Welcome
from mesh.local.messages import Refused as RefusedMessage
from mesh.local.options import Options
from tests.support.clients.fake_peer import FakePeer, running_peer
from tests.unit.mesh.client.gates import gated_peer

FULL = RefusedMessage(request=0, kind="Busy", message="1024 are connected", retry_after_ms=20)


@contextmanager
def peer(path: Path, turned_away: int) -> Iterator[list[int]]:
    """A peer that turns so many connections away, then takes one; yields what came."""
    came: list[int] = []
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        listener.bind(str(path))
        listener.listen()

        def serve() -> None:
            while True:
                try:
                    sock, _ = listener.accept()
                except OSError:
                    return  # the test is over
                came.append(len(came))
                with sock, contextlib.suppress(ConnectionError):
                    if len(came) <= turned_away:
                        sock.sendall(pack(FULL))
                        sock.shutdown(socket.SHUT_RD)
                        sock.recv(4096)
                        continue
                    unpacker, pinged = for_peer(), False
                    while not pinged:
                        pinged = any(isinstance(m, Ping) for m in unpacker.feed(sock.recv(4096)))
                    welcome = Welcome(peer="p", name="peer-1", mesh="m", boot=1, version="1")
                    sock.sendall(pack(welcome) + pack(Pong(request=0)))
                    sock.recv(4096)
                    return

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield came
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


def test_a_client_that_is_turned_away_comes_again_when_it_was_told(tmp_path: Path) -> None:
    path = tmp_path / "p"
    with peer(path, 2) as came, Client(address=path) as client:
        assert client.home == "peer-1"
        assert len(came) == 3


def test_a_client_that_is_turned_away_again_and_again_says_so_in_the_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "FAIL_OVER_S", 1)
    path = tmp_path / "p"
    with peer(path, 1000), pytest.raises(NoPeer, match="1024 are connected"):
        Client(address=path)


# Too many who come at once.


def test_a_full_line_of_connections_is_waited_for(tmp_path: Path) -> None:
    """A peer that is paused accepts nobody, and the system refuses all beyond its backlog."""
    path, clients = tmp_path / "p", 12
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        listener.bind(str(path))
        listener.listen(1)
        homes: list[str] = []

        async def connect() -> None:
            async with AsyncClient(address=path) as client:
                homes.append(client.home)

        def connect_both(number: int) -> None:
            if number % 2:
                anyio.run(connect)
            else:
                with Client(address=path) as client:
                    homes.append(client.home)

        threads = [threading.Thread(target=connect_both, args=(n,)) for n in range(clients)]
        for thread in threads:
            thread.start()
        socks = []
        threading.Event().wait(0.1)  # the pause
        for _ in threads:
            sock, _ = listener.accept()
            welcome = Welcome(peer="p", name="peer-1", mesh="m", boot=1, version="1")
            sock.sendall(pack(welcome) + pack(Pong(request=0)))
            socks.append(sock)
        for thread in threads:
            thread.join()
        for sock in socks:
            sock.close()
    assert homes == ["peer-1"] * clients


def test_a_peer_that_is_slow_to_answer_has_more_time_where_no_other_does() -> None:
    problems: dict[str, Exception] = {}
    tried = []
    for address, patience in tries(["a", "b", "c"], problems):
        tried.append((address, patience))
        problems[address] = ConnectionRefusedError() if address == "a" else TimeoutError()
    assert tried == [("a", 1.0), ("b", 1.0), ("c", 1.0), ("b", 3.0)]
    assert list(tries(["a"], {})) == [("a", 4.0)]


# Too many tasks.


def test_a_call_that_no_peer_has_room_for_ends_with_its_deadline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mesh.client.core.GRACE_S", 20)  # The peer may be slow to say "Busy".

    async def call(peer: FakePeer) -> None:
        async with AsyncClient(address=peer.socket) as client:
            with pytest.raises(Refused, match="too much at once") as caught:
                await client.options(deadline=0.1).call("echo", n=1)
            assert caught.value.kind == "Busy"
            patient = client.options(patience=0.1)
            ends = [end.state async for _, end in patient.map_unordered("echo", [{"n": 1}] * 2)]
            assert ends == ["refused"] * 2

    with running_peer(tmp_path) as full, Client(address=full.socket) as client:
        full.driver.busy = 1_000_000
        hurried = client.options(deadline=0.1)
        for work in (hurried.call, hurried.submit, client.options(patience=0.1).call):
            with pytest.raises(Refused, match="no peer had room for it in time"):
                work("echo", n=1)
        ends = list(hurried.map_unordered("echo", [{"n": 1}, {"n": 2}]))
        assert sorted((index, end.state) for index, end in ends) == [(0, "refused"), (1, "refused")]
        anyio.run(call, full)
        full.driver.busy = 0
        assert client.call("echo", n=3) == {"n": 3}


def test_where_another_peer_has_room_it_takes_what_a_full_one_does_not(tmp_path: Path) -> None:
    async def call(*peers: FakePeer) -> None:
        async with AsyncClient(address=[peer.socket for peer in peers]) as client:
            assert await client.call("echo", n=1) == {"n": 1}
            assert client.home == "peer-2"

    with running_peer(tmp_path, "peer-1") as full, running_peer(tmp_path, "peer-2") as free:
        full.driver.busy = 1_000_000
        with Client(address=[full.socket, free.socket]) as client:
            assert client.home == "peer-1"
            assert client.call("echo", n=1) == {"n": 1}
            assert client.home == "peer-2"
        anyio.run(call, full, free)


def test_a_client_whose_home_is_full_of_its_own_tasks_has_others_run_elsewhere(
    tmp_path: Path,
) -> None:
    """What its home took stays there; new tasks move on, also with a key of their caller's."""

    async def work(*peers: FakePeer) -> None:
        async with AsyncClient(address=[peer.socket for peer in peers]) as client:
            early = await client.submit("held", gate=str(tmp_path / "async"))
            peers[0].driver.busy = 1_000_000
            late = [await client.submit("echo", n=n) for n in range(3)]
            assert [await each for each in late] == [{"n": n} for n in range(3)]
            assert await client.call("echo", n=3) == {"n": 3}
            (tmp_path / "async").touch()
            assert await early == "async"
            assert client.home == "peer-1"

    with gated_peer(tmp_path, "peer-1") as full, gated_peer(tmp_path, "peer-2") as free:
        with Client(address=[full.socket, free.socket]) as client:
            early = client.submit("held", gate=str(tmp_path / "plain"))
            full.driver.busy = 1_000_000
            assert client.options(key="k").call("echo", n=0) == {"n": 0}
            late = [client.submit("echo", n=n) for n in range(3)]
            assert [each.result(10) for each in late] == [{"n": n} for n in range(3)]
            assert client.call("echo", n=3) == {"n": 3}
            (tmp_path / "plain").touch()
            assert early.result(10) == "plain"
            assert client.home == "peer-1"
        assert len(full.driver.tasks) == 1
        assert len(free.driver.tasks) == 5
        full.driver.busy = 0
        anyio.run(work, full, free)
        assert len(full.driver.tasks) == 2
        assert free.driver.executions == 9


def test_a_client_keeps_trying_the_peers_in_turn_while_all_are_full() -> None:
    core, homes, home = ClientCore("run", clock=lambda: 0.0), Homes(), "a"
    entry = core.entry(core.order("echo", Options(), collect=False), 0, encode_inputs({}))
    core.submit([entry])
    visited = [home]
    while len(visited) < 6:
        (submitted,) = for_peer().feed(core.take_outgoing())
        assert isinstance(submitted, Submit)
        core.receive(
            RefusedMessage(
                request=submitted.request, kind="Busy", message="full", retry_after_ms=100
            )
        )
        if homes.must_leave(core, home):
            homes.lost(home)
            home = homes.in_order(["a", "b"])[0]
            visited.append(home)
            core.connected()
        core.resubmit(1.0)
    assert visited == ["a", "b", "a", "b", "a", "b"]


def test_a_full_line_is_asked_again_after_the_time_it_gives_and_fails_nothing() -> None:
    now = 0.0
    core = ClientCore("run", clock=lambda: now)
    order = core.order("echo", Options(), collect=False)
    entry = core.entry(order, 0, encode_inputs({}))
    core.submit([entry])
    (submitted,) = for_peer().feed(core.take_outgoing())
    assert isinstance(submitted, Submit)
    busy = RefusedMessage(
        request=submitted.request, kind="Busy", message="full", retry_after_ms=500
    )
    core.receive(busy)
    assert entry.outcome is None
    assert core.due() == 0.5
    core.resubmit(0.4)
    assert not core.take_outgoing()
    core.resubmit(0.5)
    (again,) = for_peer().feed(core.take_outgoing())
    assert isinstance(again, Submit)
    assert again.keys == submitted.keys


def test_a_refused_question_says_when_to_ask_again() -> None:
    core = ClientCore("run")
    question = Question(Ping(request=0))
    core.ask(question)
    core.receive(RefusedMessage(request=1, kind="Busy", message="full", retry_after_ms=250))
    assert getattr(question.answer, "retry_after", None) == 0.25
