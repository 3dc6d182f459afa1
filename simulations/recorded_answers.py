"""What a recorded core was answered by its keyring, entropy and store, given once more."""

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TypeVar

from mesh.core.image import stand_in
from mesh.core.recorded_core import ENTROPY, KEYRING, STORE
from mesh.core.recording import Answer, Drew, Got, Listed, ReadFailed, Scanned, Signed
from protocols.errors import MeshError, StorageCorrupt
from protocols.identity import Ed25519Keyring
from protocols.partitions.storage.store import Row

_VERIFIES_ONLY = bytes(32)
"""The seed of a keyring that only verifies."""

A = TypeVar("A", bound=Answer)


class Diverged(MeshError):
    """The core did not do here what it did there."""


class Answers:
    """What the keyring, the entropy and the store answered in the step that is replayed."""

    def __init__(self) -> None:
        """Begin without answers. `left` is filled for each step."""
        self.left: deque[Answer] = deque()
        self.missed = ""

    def next(self, wanted: type[A]) -> A:
        """Return the next recorded answer, if it is of the wanted kind."""
        answer = self.left.popleft() if self.left else None
        if isinstance(answer, ReadFailed):
            raise StorageCorrupt(answer.message)
        if not isinstance(answer, wanted):
            # Kept as well: a core answers an exception in a remote step by isolating the sender.
            kind = wanted.__name__
            self.missed = f"the core asks for what is {kind} where the recorded one did not"
            raise Diverged(self.missed)
        return answer


class ReplayedKeyring:
    """Verifies, and answers with recorded signatures."""

    def __init__(self, peer: bytes, root: bytes, answers: Answers) -> None:
        self.peer = peer
        self.verify = Ed25519Keyring(_VERIFIES_ONLY, root).verify
        self._answers = answers

    def sign(self, domain: str, body: bytes) -> bytes:
        """Return the recorded signature."""
        return self._answers.next(Signed).data

    def __reduce__(self) -> tuple[Callable[[str], object], tuple[str]]:
        return stand_in, (KEYRING,)


class ReplayedEntropy:
    """Answers with recorded secrets."""

    def __init__(self, answers: Answers) -> None:
        self._answers = answers

    def __call__(self, size: int) -> bytes:
        """Return the recorded secret bytes."""
        return self._answers.next(Drew).data

    def __reduce__(self) -> tuple[Callable[[str], object], tuple[str]]:
        return stand_in, (ENTROPY,)


class ReplayedStore:
    """Answers each read with what the recorded one returned."""

    def __init__(self, answers: Answers, name: str = STORE) -> None:
        self._name = name
        self._answers = answers

    def get(self, space: int, key: bytes) -> bytes | None:
        """Return the recorded value."""
        return self._answers.next(Got).value

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return what `get` would for each of a few keys."""
        return [self.get(space, key) for key in keys]

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> list[Row]:
        """Return the recorded rows."""
        return list(self._answers.next(Scanned).rows)

    def inspecting(self) -> AbstractContextManager[None]:
        """Return a context that changes nothing, because this store stops no peer."""
        return nullcontext()

    def spaces(self) -> list[int]:
        """Return the recorded numbers of spaces."""
        return list(self._answers.next(Listed).spaces)

    def __reduce__(self) -> tuple[Callable[[str], object], tuple[str]]:
        return stand_in, (self._name,)
