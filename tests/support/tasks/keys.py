"""Keys for peers of whatever id: any of them can verify the others, and forge them."""

import hashlib

from protocols.identity import signed_bytes

MESH = b"mesh".ljust(32, b"\0")


class KeyOf:
    """Signs as a peer."""

    def __init__(self, peer: bytes) -> None:
        self.peer = peer

    def sign(self, domain: str, body: bytes) -> bytes:
        covered = signed_bytes(MESH, domain, self.peer + body)
        return hashlib.blake2b(covered, digest_size=64).digest()

    def verify(self, domain: str, author: bytes, body: bytes, signature: bytes) -> bool:
        return KeyOf(author).sign(domain, body) == signature
