"""The synchronous client of a mesh."""

import os
from collections.abc import Sequence
from types import TracebackType
from typing import Self

from mesh.client.calls import Calls
from mesh.client.core import ClientCore
from mesh.client.homes import PathLike, addresses_of
from mesh.client.transport import Transport
from mesh.local.options import Options
from mesh.local.slots import while_waiting


class Client(Calls):
    """A synchronous client that calls the skills of a mesh. Threads may share one client.

    The peer that a client is connected to is called its home peer.

    Args:
        dir: The mesh folder. The default is ``$MESH_DIR``, the nearest ``.mesh``, or the user's
            only running mesh.
        address: The local socket of a peer, or several sockets in order of preference. Use it
            instead of `dir`.
        token: An access token. The peer then allows only what the token grants.

    Raises:
        NoPeer: No peer can be reached, or no mesh was found.
    """

    _patience = 30.0

    def __init__(
        self,
        dir: PathLike | None = None,
        address: PathLike | Sequence[PathLike] | None = None,
        *,
        token: str | None = None,
    ) -> None:
        self._core = ClientCore(os.urandom(8).hex(), token=token)
        self._transport = Transport(self._core, addresses_of(dir, address))
        self._options = Options()
        with while_waiting():
            self._transport.connect()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. Tasks that were already accepted keep running."""
        self._transport.close()
