"""The local socket, spoken to byte by byte."""

import socket
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
import trio
import trio.testing

from mesh.local.ipc.codec import encode_value, for_local, pack, withdrawal
from mesh.local.messages import (
    PROTOCOL,
    Accepted,
    Answer,
    Ask,
    Attach,
    Attached,
    EventSeen,
    Hello,
    Ping,
    Pong,
    Refused,
    Register,
    Settled,
    SkillDeclaration,
    Submit,
    Watch,
)
from mesh.runtime.builtin_agent import agent as probe_agent
from mesh.runtime.local_server.connection import LINGER_S, Flusher, LocalConnection
from mesh.runtime.workers.attempts import WorkerLink
from protocols.errors import ConfigurationError
from tests.support.clients.fake_peer import FakeDriver, FakePeer, make_peer, running_peer
from tests.support.clients.raw_client import Wire


@pytest.fixture
def peer(tmp_path: Path) -> Iterator[FakePeer]:
    with running_peer(tmp_path) as running:
        yield running


Dial = Callable[..., Wire]


@pytest.fixture
def dial(peer: FakePeer) -> Iterator[Dial]:
    wires: list[Wire] = []

    def connect(role: str = "client", hello: bool = True) -> Wire:
        wires.append(Wire(peer.socket, role, hello))
        return wires[-1]

    yield connect
    for one in wires:
        one.sock.close()


@pytest.fixture
def wire(dial: Dial) -> Wire:
    return dial()


def test_the_socket_is_for_its_user_alone_and_goes_with_its_peer(tmp_path: Path) -> None:
    with running_peer(tmp_path) as peer:
        assert stat.S_IMODE(peer.socket.stat().st_mode) == 0o600
    assert not peer.socket.exists()


def test_a_server_that_moves_keeps_its_connections(peer: FakePeer, dial: Dial) -> None:
    before = dial()
    peer.socket.unlink()
    peer.socket = peer.folder / "elsewhere.sock"
    assert peer.driver.server is not None
    peer.call(peer.driver.server.move, peer.socket)
    for each in (before, dial()):
        each.send(Ping(request=1))
        assert each.receive() == Pong(request=1)


def test_accepted_comes_before_settled(wire: Wire) -> None:
    wire.submit(7, "echo", {"a": 1}, {"a": 2})
    accepted = wire.receive()
    assert isinstance(accepted, Accepted)
    assert accepted.request == 7
    values: dict[str, Any] = {}
    while len(values) < 2:
        settled = wire.receive()
        assert isinstance(settled, Settled)
        values.update({end.task: msgspec.msgpack.decode(end.value) for end in settled.tasks})
    assert [values[task] for task in accepted.tasks] == [{"a": 1}, {"a": 2}]


def test_many_messages_in_one_read_are_all_answered(wire: Wire) -> None:
    wire.send(*(Ping(request=number) for number in range(100)))
    pongs = [wire.receive() for _ in range(100)]
    assert [pong.request for pong in pongs if isinstance(pong, Pong)] == list(range(100))


def test_a_message_may_come_byte_by_byte(wire: Wire) -> None:
    for byte in pack(Ping(request=3)):
        wire.sock.send(bytes([byte]))
    assert wire.receive() == Pong(request=3)


@pytest.mark.parametrize(
    "data",
    [
        b"\xff\xff\xff\xff",
        b"\x00\x00\x00\x03abc",
        b"\x00\x00\x00\x01\xc0",
        b"GET / HTTP/1.1\r\n\r\n",
        pack(Register(agent="x", skills=[])),
        pack(Hello(role="client")),
        pack(Ask(request=1, verb="peers", arguments=msgspec.Raw(b"\xc1"))),
    ],
    ids=["length", "garbage", "nil", "http", "worker's", "second hello", "arguments"],
)
def test_bad_bytes_are_refused_and_harm_nobody_else(dial: Dial, data: bytes) -> None:
    bad, good = dial(), dial()
    bad.sock.sendall(data)
    refused = bad.receive()
    assert isinstance(refused, Refused)
    assert (refused.request, refused.kind) == (0, "Malformed")
    with pytest.raises((EOFError, ConnectionError)):
        bad.receive()
    good.send(Ping(request=1))
    assert good.receive() == Pong(request=1)


@pytest.mark.parametrize("depth", [500, 970, 990, 5000])
def test_a_request_nested_too_deep_is_refused_and_the_connection_goes_on(
    wire: Wire, depth: int
) -> None:
    deep = msgspec.Raw(b"\x91" * depth + b"\x01")
    wire.send(Ask(request=1, verb="peers", arguments=deep), Ping(request=2))
    refused, pong = wire.receive(), wire.receive()
    assert isinstance(refused, Refused)
    assert (refused.request, refused.kind) == (1, "InvalidInput")
    assert "nested deeper than 128" in refused.message
    assert pong == Pong(request=2)


def test_a_request_with_a_wrong_field_is_refused_and_the_connection_goes_on(wire: Wire) -> None:
    body = msgspec.msgpack.encode({"type": "submit", "skill": 7, "request": 4, "inputs": []})
    wire.sock.sendall(len(body).to_bytes(4) + body)
    refused = wire.receive()
    assert isinstance(refused, Refused)
    assert (refused.request, refused.kind) == (4, "InvalidInput")
    assert "`$.skill`" in refused.message
    wire.send(Ping(request=5))
    assert wire.receive() == Pong(request=5)


def test_a_submission_beyond_all_depth_is_refused_and_the_connection_goes_on(wire: Wire) -> None:
    wire.send(Submit(request=1, skill="echo", inputs=[msgspec.Raw(b"\x91" * 500_000 + b"\x01")]))
    refused = wire.receive()
    assert isinstance(refused, Refused)
    assert (refused.request, refused.kind) == (1, "InvalidInput")
    wire.submit(2, "echo", {"a": 1})
    assert isinstance(wire.receive(), Accepted)


def test_the_first_message_is_hello(dial: Dial) -> None:
    wire = dial(hello=False)
    wire.send(Ping(request=1))
    refused = wire.receive()
    assert isinstance(refused, Refused)
    assert "hello" in refused.message


def test_another_version_of_the_protocol_is_refused(dial: Dial) -> None:
    wire = dial(hello=False)
    wire.send(Hello(role="client", protocol=PROTOCOL + 1))
    refused = wire.receive()
    assert isinstance(refused, Refused)
    assert refused.kind == "ProtocolMismatch"


def test_a_reader_too_slow_for_its_buffer_is_disconnected() -> None:
    async def main() -> None:
        ours, theirs = socket.socketpair()
        flusher = Flusher()
        connection = LocalConnection(ours, flusher, outgoing_limit=100_000)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(flusher.run)
            nursery.start_soon(connection.serve, lambda data: None)
            with trio.fail_after(5):
                while not connection.closed:
                    refused = Refused(request=1, kind="Large", message="x" * 10_000)
                    connection.send(refused)
                    await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
        theirs.close()

    trio.run(main)


def _arrived(sock: socket.socket) -> list[int]:
    try:
        data = sock.recv(1 << 16, socket.MSG_DONTWAIT)
    except BlockingIOError:
        return []
    return [message.request for message in for_local().feed(data)]


def test_what_is_said_in_a_batch_leaves_at_its_end_without_a_turn_of_the_loop() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        flusher = Flusher()
        connection = LocalConnection(ours, flusher)
        with flusher:
            with flusher:
                connection.send(Pong(request=1))
            connection.send(Pong(request=2))
            assert _arrived(theirs) == []
        assert _arrived(theirs) == [1, 2]


async def test_what_may_linger_leaves_with_the_next_message_or_soon(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        flusher = Flusher()
        nursery.start_soon(flusher.run)
        connection = LocalConnection(ours, flusher)
        with flusher:
            connection.send(Pong(request=1), may_linger=True)
        await trio.sleep(LINGER_S / 2)
        assert _arrived(theirs) == []
        with flusher:
            connection.send(Pong(request=2))
        assert _arrived(theirs) == [1, 2]
        for request in (3, 4):
            connection.send(Pong(request=request), may_linger=True)
            await trio.sleep(2 * LINGER_S)
            assert _arrived(theirs) == [request]


def test_what_is_said_in_two_turns_of_the_loop_arrives_at_once() -> None:
    async def main() -> None:
        ours, theirs = socket.socketpair()
        flusher = Flusher()
        connection = LocalConnection(ours, flusher)
        accepted = trio.Event()
        unpacker = for_local()

        async def runs_at_once() -> None:
            await accepted.wait()
            connection.send(Refused(request=2, kind="", message="its result"))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(flusher.run)
            nursery.start_soon(runs_at_once)
            await trio.testing.wait_all_tasks_blocked()
            connection.send(Refused(request=1, kind="", message="accepted"))
            accepted.set()
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        received: list[Any] = list(unpacker.feed(theirs.recv(1 << 16)))
        assert [message.request for message in received] == [1, 2]
        connection.close()
        theirs.close()

    trio.run(main)


def test_a_slow_reader_within_its_buffer_gets_everything() -> None:
    async def main() -> None:
        ours, theirs = socket.socketpair()
        theirs.setblocking(False)
        flusher = Flusher()
        connection = LocalConnection(ours, flusher)
        unpacker = for_local()
        received: list[Any] = []
        async with trio.open_nursery() as nursery:
            nursery.start_soon(flusher.run)
            nursery.start_soon(connection.serve, lambda data: None)
            for number in range(300):
                connection.send(Refused(request=number, kind="Large", message="x" * 10_000))
            with trio.fail_after(5):
                while len(received) < 300:
                    await trio.lowlevel.wait_readable(theirs)
                    received += unpacker.feed(theirs.recv(1 << 16))
            connection.close()
            nursery.cancel_scope.cancel()
        assert [message.request for message in received] == list(range(300))
        theirs.close()

    trio.run(main)


def test_a_keyed_task_that_ended_before_settles_for_whoever_asks(
    peer: FakePeer, dial: Dial
) -> None:
    first, second = dial(), dial()
    ends = []
    for wire in (first, second):
        wire.submit(1, "echo", {"a": 1}, keys=("k",))
        accepted, settled = wire.receive(), wire.receive()
        assert isinstance(accepted, Accepted)
        assert isinstance(settled, Settled)
        ends.append(settled.tasks[0])
    assert ends[0] == ends[1]
    assert peer.driver.executions == 1


def test_attach_tells_the_end_of_a_task_of_somebody_else(dial: Dial) -> None:
    first, second = dial(), dial()
    first.submit(1, "sleep", {"seconds": 0.1})
    accepted = first.receive()
    assert isinstance(accepted, Accepted)
    second.send(Attach(request=5, tasks=[*accepted.tasks, "nonsense"]))
    assert second.receive() == Attached(request=5, unknown=["nonsense"])
    settled = second.receive()
    assert isinstance(settled, Settled)
    assert settled.tasks[0].task == accepted.tasks[0]
    second.send(Attach(request=6, tasks=accepted.tasks))
    assert second.receive() == Attached(request=6)
    assert isinstance(second.receive(), Settled)


def test_a_client_that_leaves_is_forgotten_and_its_tasks_go_on(peer: FakePeer, dial: Dial) -> None:
    wire = dial()
    wire.submit(1, "sleep", {"seconds": 0.05}, keys=("k",))
    wire.receive()
    wire.sock.close()
    other = dial()
    other.submit(1, "sleep", {"seconds": 0.05}, keys=("k",))
    assert isinstance(other.receive(), Accepted)
    assert isinstance(other.receive(), Settled)
    assert peer.driver.executions == 1


def test_the_request_of_a_client_that_has_disconnected_is_given_up(
    peer: FakePeer, dial: Dial
) -> None:
    wire = dial()
    wire.send(Ask(request=1, verb="board.sql"), Ping(request=2))
    assert isinstance(wire.receive(), Pong)
    assert peer.driver.ponders.wait(5)
    assert not peer.driver.has_given_up.is_set()
    wire.sock.close()
    assert peer.driver.has_given_up.wait(5)


def answer_of(wire: Wire) -> tuple[int, Any]:
    answer = wire.receive()
    assert isinstance(answer, Answer)
    return answer.request, msgspec.msgpack.decode(answer.value)


@pytest.mark.parametrize("is_at_once", [True, False])
def test_a_question_that_is_withdrawn_is_given_up_and_its_connection_goes_on(
    peer: FakePeer, dial: Dial, is_at_once: bool
) -> None:
    wire, asked = dial(), Ask(request=1, verb="board.sql")
    if is_at_once:
        wire.send(asked, withdrawal(2, 1), withdrawal(3, 9))
    else:
        wire.send(asked)
        assert peer.driver.ponders.wait(5)
        wire.send(withdrawal(2, 1), withdrawal(3, 9))
    assert answer_of(wire) == (2, {"withdrawn": True})
    assert answer_of(wire) == (3, {"withdrawn": False})
    refused = wire.receive()
    assert isinstance(refused, Refused)
    assert (refused.request, refused.kind) == (1, "Withdrawn")
    assert peer.driver.has_given_up.is_set()
    wire.send(withdrawal(4, 1))
    assert answer_of(wire) == (4, {"withdrawn": False})


def test_nobody_withdraws_what_another_connection_asked(peer: FakePeer, dial: Dial) -> None:
    wire, other = dial(), dial()
    wire.send(Ask(request=1, verb="board.sql"))
    assert peer.driver.ponders.wait(5)
    other.send(withdrawal(2, 1))
    assert answer_of(other) == (2, {"withdrawn": False})
    assert not peer.driver.has_given_up.is_set()


def test_keys_are_one_per_input(wire: Wire) -> None:
    wire.submit(1, "echo", {}, {}, keys=("only one",))
    refused = wire.receive()
    assert isinstance(refused, Refused)
    assert (refused.request, refused.kind) == (1, "InvalidSubmission")


def test_a_watcher_sees_the_events_of_its_task_alone(dial: Dial) -> None:
    everything, one = dial(), dial()
    everything.send(Watch(request=1), Ping(request=2))
    assert isinstance(everything.receive(), Pong)
    worker = dial()
    worker.submit(1, "echo", {"a": 1}, keys=("k",))
    accepted = worker.receive()
    assert isinstance(accepted, Accepted)
    kinds = []
    while "tasks.settled" not in kinds:
        seen = everything.receive()
        assert isinstance(seen, EventSeen)
        kinds.append(msgspec.msgpack.decode(seen.event)["event"])
    assert kinds[0] == "tasks.accepted"
    one.send(Watch(request=1, task="another"), Ping(request=2))
    assert isinstance(one.receive(), Pong)
    worker.submit(2, "echo", {"a": 2})
    one.send(Ping(request=3))
    assert isinstance(one.receive(), Pong)


def test_tasks_are_listed_by_state(wire: Wire) -> None:
    wire.submit(1, "echo", {"a": 1})
    wire.receive()
    wire.receive()
    question = {"states": ["done"], "limit": 5}
    wire.send(Ask(request=2, verb="tasks", arguments=encode_value(question)))
    answer = wire.receive()
    assert isinstance(answer, Answer)
    assert [row["state"] for row in msgspec.msgpack.decode(answer.value)] == ["done"]
    wire.send(Ask(request=3, verb="tasks", arguments=encode_value({"limit": "many"})))
    assert isinstance(wire.receive(), Refused)


def test_a_worker_of_any_language_may_offer_skills(peer: FakePeer, dial: Dial) -> None:
    wire = dial(role="worker")
    schema = '{"type":"object"}'
    skill = SkillDeclaration(name="foreign", input_schema=schema, output_schema="{}", slots=3)
    wire.send(Register(agent="stranger", skills=[skill]), Ping(request=1))
    assert isinstance(wire.receive(), Pong)
    assert peer.driver.skills["foreign"][1] == 3
    wire.sock.close()
    client = dial()
    client.submit(1, "echo", {})
    client.receive()
    client.receive()
    assert "foreign" not in peer.driver.skills


@pytest.mark.parametrize("mesh_version", [1, 14, 15])
def test_a_worker_of_a_release_before_the_last_is_refused(peer, dial, mesh_version):
    wire, skills = dial(role="worker"), [SkillDeclaration(name="aged")]
    wire.send(Register(agent="sage", skills=skills, mesh_version=mesh_version), Ping(request=1))
    if mesh_version < 15:
        refused = wire.receive()
        assert (refused.request, refused.kind) == (0, "ProtocolMismatch")
        assert "the agent sage runs release 0.7 or older" in refused.message
    assert isinstance(wire.receive(), Pong)
    assert ("aged" in peer.driver.skills) == (mesh_version == 15)


@pytest.mark.parametrize(("is_remote", "process"), [(True, None), (False, Mock())])
def test_a_worker_of_this_package_that_states_no_mesh_version_is_too_old(is_remote, process):
    worker = WorkerLink(Mock(is_remote=is_remote), process)
    assert worker.is_too_old(Register(agent="sage", skills=[]))
    assert not worker.is_too_old(Register(agent="sage", skills=[], mesh_version=15))


def test_skills_of_one_name_must_be_the_same(dial: Dial) -> None:
    wire = dial(role="worker")
    skill = SkillDeclaration(name="echo", input_schema="{}", output_schema="{}")
    wire.send(Register(agent="stranger", skills=[skill]))
    refused = wire.receive()
    assert isinstance(refused, Refused)
    assert refused.kind == "SkillConflict"


@pytest.mark.parametrize(("name", "version"), [("s" * 129, "1"), ("s", "f" * 40)])
def test_a_skill_that_no_other_peer_could_be_told_of_is_refused(
    peer: FakePeer, dial: Dial, name: str, version: str
) -> None:
    wire = dial(role="worker")
    skill = SkillDeclaration(name=name, version=version, input_schema="{}", output_schema="{}")
    wire.send(Register(agent="stranger", skills=[skill]))
    refused = wire.receive()
    assert isinstance(refused, Refused)
    assert "too long" in refused.message
    assert name not in peer.driver.skills


async def test_two_peers_cannot_listen_at_one_path(tmp_path: Path) -> None:
    path = tmp_path / "p.sock"
    first, _ = make_peer(tmp_path, "a", path, FakeDriver())
    second, _ = make_peer(tmp_path, "b", path, FakeDriver())
    async with trio.open_nursery() as nursery:
        await nursery.start(first.serve, path)
        with pytest.raises(ConfigurationError, match="another process"):
            await second.serve(path)
        nursery.cancel_scope.cancel()


async def test_a_socket_left_by_a_killed_peer_is_taken_over(tmp_path: Path) -> None:
    path = tmp_path / "p.sock"
    left = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    left.bind(str(path))
    left.close()
    server, _ = make_peer(tmp_path, "a", path, FakeDriver())
    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve, path)
        nursery.cancel_scope.cancel()


async def test_a_path_too_long_for_a_socket_says_so(tmp_path: Path) -> None:
    path = tmp_path / ("x" * 120)
    server, _ = make_peer(tmp_path, "a", path, FakeDriver())
    with pytest.raises(ConfigurationError, match="longer"):
        await server.serve(path)


def test_the_probe_declares_what_it_hosts_before_its_worker_runs(peer: FakePeer) -> None:
    assert set(peer.driver.skills) == {name for name, _ in probe_agent.skills}
    host = peer.driver.host
    assert host is not None
    assert [process.state for process in host.processes] == ["asleep"]


@pytest.mark.parametrize("role", ["worker", "client"])
async def test_a_failed_write_does_not_discard_the_last_words_of_the_other_side(
    autojump_clock: trio.testing.MockClock, role: str
) -> None:
    ours, theirs = socket.socketpair()
    connection, heard = LocalConnection(ours, Flusher()), bytearray()
    connection.role, connection.waits_at_end = role, role == "client"
    connection.asked(3)

    async def received(data: bytes) -> None:
        heard.extend(data)

    with theirs:
        connection.send(Pong(request=1))
        connection.flush()
        theirs.sendall(b"its last result")
    connection.send(Pong(request=2))
    connection.flush()
    with trio.fail_after(5):
        await connection.serve(received)
    assert (heard, connection.closed) == (b"its last result", True)
