"""Speaks the local protocol byte by byte, also with bytes that are no valid values."""

import socket
from pathlib import Path
from typing import Any

from mesh.local.ipc.codec import encode_value, for_local, pack
from mesh.local.messages import Hello, LocalMessage, Submit, Welcome

NO_VALUES = {
    "text that is not UTF-8": b"\xa2\xff\xff",
    "a map with a list for a key": b"\x81\x91\x01\x02",
    "a map with nil for a key": b"\x81\xc0\x02",
    "an unknown extension": b"\xc7\x01\x05a",
    "more than one value": b"\x01\x02",
    "nesting without end": b"\x91" * 5000 + b"\x01",
}


class Wire:
    """A client that speaks the protocol by hand."""

    def __init__(self, path: Path, role: str = "client", hello: bool = True) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(60)
        self.sock.connect(str(path))
        self._unpacker = for_local()
        self._received: list[LocalMessage] = []
        if hello:
            self.send(Hello(role=role))
            assert isinstance(self.receive(), Welcome)

    def send(self, *messages: LocalMessage) -> None:
        self.sock.sendall(b"".join(pack(message) for message in messages))

    def receive(self) -> LocalMessage:
        while not self._received:
            data = self.sock.recv(1 << 16)
            if not data:
                raise EOFError
            self._received += self._unpacker.feed(data)
        return self._received.pop(0)

    def submit(self, request: int, skill: str, *inputs: Any, keys: tuple[str, ...] = ()) -> None:
        encoded = [encode_value(value) for value in inputs]
        self.send(Submit(request=request, skill=skill, inputs=encoded, keys=list(keys)))
