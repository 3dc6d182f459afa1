"""Reassembles one peer's long messages from their pieces, over whichever path those arrive."""

from mesh.core.bulk.messages import Mark, Marked, Piece
from protocols.wire import BULK_LIMIT


class Receiver:
    """Accepts pieces only in order. Its answers to marks tell the sender where to resume."""

    def __init__(self) -> None:
        self._session = -1
        self._position = 0
        # One buffer: a list of pieces would cost a liar's one-byte pieces 50 bytes each.
        self._whole = bytearray()

    @property
    def is_unfinished(self) -> bool:
        """Whether a long message has begun, and has not ended."""
        return bool(self._whole)

    def take(self, piece: Piece) -> bytes | None:
        """Append a piece if it is the next in order, and return the message once it is complete."""
        if piece.session != self._session and not piece.position:
            self._session, self._position, self._whole = piece.session, 0, bytearray()
        if piece.session != self._session or piece.position != self._position:
            return None
        if len(self._whole) + len(piece.data) + piece.left > BULK_LIMIT:
            return None
        self._position += len(piece.data)
        self._whole += piece.data
        if piece.left:
            return None
        whole, self._whole = bytes(self._whole), bytearray()
        return whole

    def answer(self, mark: Mark) -> Marked:
        """Answer a mark with the position up to which its session's stream has arrived."""
        position = self._position if mark.session == self._session else 0
        return Marked(mark.session, mark.number, position)
