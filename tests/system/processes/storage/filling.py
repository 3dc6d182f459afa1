"""Submits tasks until a peer's disk or its quota is full."""

import random
import socket
from pathlib import Path

import pytest

from mesh.local.errors import Refused
from mesh.local.ipc.codec import encode_value, for_local, pack
from mesh.local.messages import Accepted, Hello, Submit
from tests.support.processes.rig import PATIENCE_S

BLOB = 20_000
PAYLOAD = random.Random(1).randbytes(100_000).hex()  # The store cannot compress this.


def submit_until_it_breaks(address: Path) -> list[str]:
    """One task after the other, each acknowledged before the next; the ids of those that were."""
    accepted: list[str] = []
    with socket.socket(socket.AF_UNIX) as raw:
        raw.settimeout(PATIENCE_S)
        raw.connect(str(address))
        raw.sendall(pack(Hello(role="client", name="test")))
        unpacker = for_local()
        while True:
            number = len(accepted)
            value = encode_value({"number": number, "blob": "x" * BLOB})
            before = number
            try:
                raw.sendall(pack(Submit(request=1 + number, skill="echo", inputs=[value])))
                while len(accepted) == before:
                    data = raw.recv(1 << 18)
                    if not data:
                        return accepted
                    for message in unpacker.feed(data):
                        if isinstance(message, Accepted):
                            accepted += message.tasks
            except (BrokenPipeError, ConnectionResetError):
                return accepted


def submit_until_refused(client, most=2000):
    """Submit delayed tasks. Return their ids, and the refusal that ended it."""
    accepted = []
    with pytest.raises(Refused) as refused:  # noqa: PT012
        for number in range(most):
            options = client.options(key=f"job-{number}", delay=3600)
            accepted.append(options.submit("echo", number=number, payload=PAYLOAD).id)
    return accepted, refused.value
