"""What both ends of a tunnel agree on. A tunnel is a WebSocket that carries the local protocol.

The binary messages of each direction form one stream of bytes, which may be cut anywhere. The
client sends no ``hello``, because the gateway does that for it.
"""

PATH = "/v1/connect"
UNCONFIRMED = "token_unconfirmed"
"""The field that is true in a gateway's 503 if its peer is alive but cannot confirm the token."""
SUBPROTOCOL = "stigmesh.v1"
"""The WebSocket subprotocol. Its number is the version of the local protocol."""
TYPED_VALUES = "Mesh-Typed-Values"
"""The header with which a client sets `typed_values` in the gateway's ``hello``, by giving the
value ``true``."""
PIECE_LIMIT = 64 * 1024
"""The most bytes in one WebSocket message, in either direction."""
