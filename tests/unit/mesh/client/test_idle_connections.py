"""A peer that goes away while its client is idle cannot have what the client submits next."""

import socket
import threading

import pytest

from mesh.client import Refused
from mesh.client.core import ClientCore
from mesh.client.transport import Transport
from mesh.local.ipc.codec import for_peer, pack
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.messages import Ping, Pong, Submit, Welcome
from mesh.local.messages import Refused as RefusedMessage
from mesh.local.options import Options


def serve(listener, *, stays):
    """Welcomes one client. Then it hangs up, or else refuses the first submission."""
    sock, _ = listener.accept()
    with sock:
        unpacker = for_peer()
        while data := sock.recv(4096):
            for message in unpacker.feed(data):
                if isinstance(message, Submit):
                    refusal = RefusedMessage(request=message.request, kind="NoSpace", message="")
                    sock.sendall(pack(refusal))
                    return
                if isinstance(message, Ping):
                    welcome = Welcome(peer="p", name="peer-1", mesh="m", boot=1, version="1")
                    sock.sendall(pack(welcome) + pack(Pong(request=0)))
                    if not stays:
                        return


@pytest.fixture
def listener(tmp_path_factory):
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as made:
        made.bind(str(tmp_path_factory.mktemp("idle") / "s"))
        made.listen()
        made.settimeout(30)
        yield made


def test_a_refusal_after_the_home_has_gone_is_a_plain_one(listener):
    first, second = (
        threading.Thread(target=serve, args=[listener], kwargs={"stays": stays})
        for stays in (False, True)
    )
    core = ClientCore("run")
    transport = Transport(core, lambda: [listener.getsockname()])
    first.start()
    transport.connect()
    first.join()
    second.start()
    entry = core.entry(core.order("echo", Options(), collect=False), 0, encode_inputs({}))
    transport.do(lambda: core.submit([entry]))
    transport.wait(lambda: entry.outcome, 30)
    transport.close()
    second.join()
    assert isinstance(entry.outcome, Refused)
    assert entry.outcome.kind == "NoSpace"
