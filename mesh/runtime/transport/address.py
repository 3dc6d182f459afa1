"""The address of a TCP port."""

from typing import NamedTuple


class Address(NamedTuple):
    """Where a socket listens. `host` is a name, an IP address, or a wildcard."""

    host: str
    port: int

    @classmethod
    def parse(cls, text: str) -> "Address":
        """Reads ``tcp://host:port``.

        Raises:
            ValueError: it is anything else.
        """
        scheme, _, rest = text.partition("://")
        host, _, port = rest.rpartition(":")
        if host.startswith("[") and host.endswith("]"):
            host = host[1:-1]
        elif ":" in host:
            host = ""
        if scheme != "tcp" or not host or not (port.isascii() and port.isdigit()):
            raise ValueError(f"{text[:80]!r} is not tcp://host:port")
        if not 0 < int(port) < 65536 or any(c in host for c in " ;/@[]\0"):
            raise ValueError(f"{text[:80]!r} is not tcp://host:port")
        return cls(host, int(port))

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"tcp://{host}:{self.port}"
