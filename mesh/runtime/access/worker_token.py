"""The text of a worker token. No error quotes it.

It wraps an access token whose "secret" is a public key. Only the holder has the private key, so no
peer ever learns enough to act as a worker.
"""

import base64
import zlib
from typing import TYPE_CHECKING, Annotated

import msgspec

from protocols.errors import ConfigurationError

if TYPE_CHECKING:
    from mesh.local.grants import Grant

PREFIX = "mesh_worker_"
TEXT_LIMIT = 16_384
DOORS_LIMIT = 8
_CHECK_BYTES = 4
_Key = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class WorkerToken(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """What a remote worker needs to join: the mesh's id, a signed proof, a key and addresses.

    `seed` is the private key, and `doors` has some peers' handshake addresses and CURVE keys.
    """

    mesh: _Key
    proof: bytes
    seed: _Key
    doors: tuple[tuple[str, _Key], ...]

    def __repr__(self) -> str:
        return "WorkerToken(<hidden>)"

    def grant(self) -> "Grant":
        """Return what the token says that it grants. Only a peer can tell whether that is true.

        Raises:
            ConfigurationError: It cannot be read.
        """
        # A worker's handlers load this module, and need no cryptography.
        from mesh.local.grants import Grant
        from protocols.identity import SIGNATURE_BYTES
        from protocols.tokens.proofs import read_description

        if (token := read_description(self.proof[:-SIGNATURE_BYTES])) is None:
            raise ConfigurationError("the worker token is damaged: copy the whole token again")
        return msgspec.msgpack.decode(token.description.grant, type=Grant)

    def text(self) -> str:
        """Encode the token as the text that an operator gives to `mesh worker`."""
        body = msgspec.msgpack.encode(self)
        return PREFIX + base64.urlsafe_b64encode(body + _checksum(body)).decode().rstrip("=")


def read_token(text: str) -> WorkerToken:
    """Decode a token without verifying it.

    Raises:
        ConfigurationError: It is not a worker token, or it is damaged.
    """
    text = "".join(text.split())
    if not text.startswith(PREFIX) or len(text) > TEXT_LIMIT:
        raise ConfigurationError(
            f"this is not a worker token, which starts with {PREFIX}: create one with "
            "`mesh invite --workers`"
        )
    try:
        data = base64.urlsafe_b64decode(text.removeprefix(PREFIX) + "==")
        if _checksum(data[:-_CHECK_BYTES]) == data[-_CHECK_BYTES:]:
            return msgspec.msgpack.decode(data[:-_CHECK_BYTES], type=WorkerToken)
    except (ValueError, RecursionError, msgspec.MsgspecError):
        pass
    raise ConfigurationError("the worker token is damaged: copy the whole token again")


def _checksum(body: bytes) -> bytes:
    return zlib.crc32(body).to_bytes(_CHECK_BYTES, "big")
