"""A peer of release 0.7 or older is not used, and the error says what to do."""

import contextlib
import socket
import threading

import anyio
import pytest

from mesh.client import AsyncClient, Client, NoPeer
from mesh.local.ipc.codec import encode_value, for_peer, pack
from mesh.local.ipc.one_shot_request import ask, greet, ping
from mesh.local.messages import Answer, Ask, Hello, Ping, Pong, Welcome

REFUSED = r"^cannot use .*old.*: the peer runs release 0\.7 or older.*`mesh down`[^\n]*$"


def welcome(release, name="old"):
    return Welcome(peer="p", name=name, mesh="m", boot=1, version=release)


@contextlib.contextmanager
def peer(path, release):
    """Answer as a peer of a release. Yields the verbs that it is asked."""
    verbs = []

    def converse(sock):
        unpacker = for_peer()
        while data := sock.recv(4096):
            for message in unpacker.feed(data):
                match message:
                    case Hello():
                        sock.sendall(pack(welcome(release, path.stem)))
                    case Ping():
                        sock.sendall(pack(Pong(request=message.request)))
                    case Ask():
                        verbs.append(message.verb)
                        sock.sendall(pack(Answer(message.request, encode_value("done"))))

    def serve():
        with contextlib.suppress(OSError):  # The listener is shut down at the end.
            while True:
                with listener.accept()[0] as sock, contextlib.suppress(ConnectionError):
                    converse(sock)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen()
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield verbs
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()


@pytest.fixture
def old(tmp_path):
    return tmp_path / "old.sock"


@pytest.mark.parametrize("release", ["0.1.0", "0.7.0", "0.7.9.dev1"])
def test_these_releases_are_too_old(release):
    assert welcome(release).is_too_old


@pytest.mark.parametrize("release", ["0.8.0", "0.9.0rc1", "0.10.0", "1.0", "0", ""])
def test_later_releases_and_those_without_a_number_are_not(release):
    assert not welcome(release).is_too_old


def test_a_client_says_why_it_cannot_use_the_peer(old):
    async def connect():
        async with AsyncClient(address=old):
            pass

    with peer(old, "0.7.0"):
        with pytest.raises(NoPeer, match=REFUSED), Client(address=old):
            pass
        with pytest.raises(NoPeer, match=REFUSED):
            anyio.run(connect)


def test_a_client_goes_on_to_a_peer_that_it_can_use(old, tmp_path):
    last = tmp_path / "last.sock"
    with peer(old, "0.7.0"), peer(last, "0.8.0"), Client(address=[old, last]) as client:
        assert client.home == "last"


def test_a_command_asks_it_nothing_but_to_stop(old):
    with peer(old, "0.7.0") as verbs:
        with pytest.raises(NoPeer, match=REFUSED):
            greet(old)
        with pytest.raises(NoPeer, match=REFUSED):
            ask(old, "drain")
        assert ping(old)
        assert ask(old, "stop") == "done"
    assert verbs == ["stop"]
