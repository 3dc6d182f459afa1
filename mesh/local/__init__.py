"""The local protocol, which clients and workers use to talk to their peer.

See docs/reference/local-protocol.md.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from mesh.local.api.async_blobs import AsyncBlobs as AsyncBlobs
    from mesh.local.api.async_board import AsyncBoard as AsyncBoard
    from mesh.local.api.async_chain import AsyncChain as AsyncChain
    from mesh.local.api.async_tokens import AsyncTokens as AsyncTokens
    from mesh.local.generated.blobs import Blobs as Blobs
    from mesh.local.generated.board import Board as Board
    from mesh.local.generated.chain import Chain as Chain
    from mesh.local.generated.tokens import Tokens as Tokens

_HOMES = {
    "AsyncBlobs": "mesh.local.api.async_blobs",
    "AsyncBoard": "mesh.local.api.async_board",
    "AsyncChain": "mesh.local.api.async_chain",
    "AsyncTokens": "mesh.local.api.async_tokens",
    "Blobs": "mesh.local.generated.blobs",
    "Board": "mesh.local.generated.board",
    "Chain": "mesh.local.generated.chain",
    "Tokens": "mesh.local.generated.tokens",
}
"""The module of each name that is imported lazily. Most clients never use these names, but type
hints can refer to them before they are loaded."""


def __getattr__(name: str) -> Any:
    """Import a name from its module on first use."""
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = getattr(import_module(_HOMES[name]), name)
    globals()[name] = value
    return value
