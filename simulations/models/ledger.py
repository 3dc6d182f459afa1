"""The ledger of the ordered log, written down a second time, without encodings or most limits."""

from collections.abc import Sequence

from mesh.definitions.typed_values import plain_if_valid
from protocols.voting.ledger import (
    VECTORS_BYTES_LIMIT,
    VECTORS_LIMIT,
    Acquire,
    AcquireWithinQuotas,
    Action,
    HeldLease,
    Release,
    ReleaseWithVector,
    Renew,
    RenewWithVector,
    Result,
    Transact,
)
from protocols.voting.panels import Pledge, Reveal

PLACES = 2048


class LedgerModel:
    """Applies actions one after another: what each must have led to."""

    def __init__(self) -> None:
        self._entries: dict[str, tuple[bytes, int]] = {}
        self._leases: dict[str, HeldLease] = {}
        self._vectors: dict[str, bytes] = {}
        self._height = 0
        self._place = 0

    def apply(self, height: int, time_ms: int, actions: Sequence[Action]) -> list[Result]:
        """Return the results of one order at a height, after the orders before it."""
        if height != self._height:
            self._height, self._place = height, 0
        for name, held in list(self._leases.items()):
            if held.ends_ms <= time_ms:
                del self._leases[name]
        results = []
        for action in actions:
            if isinstance(action, Pledge | Reveal):  # `lots_model.py` is about these
                results.append(Result(True))
            else:
                results.append(self._do(action, time_ms * PLACES + self._place, time_ms))
            self._place += 1
        return results

    def _do(self, action: Transact | Acquire | Renew | Release, token: int, time_ms: int) -> Result:
        if isinstance(action, Transact):
            return self._transact(action, token)
        held = self._leases.get(action.name)
        is_holder = (
            held is not None and not isinstance(action, Acquire) and held.token == action.token
        )
        if is_holder and isinstance(action, RenewWithVector | ReleaseWithVector):
            self._leave(action.name, action.vector)
        left = (
            ((action.name, self._vectors[action.name], 0),) if action.name in self._vectors else ()
        )
        if isinstance(action, Acquire):
            if held is not None:
                values = left if held.holder == action.holder else ()
                return Result(False, "held", values=values, lease=held)
            for prefix, most in action.quotas if isinstance(action, AcquireWithinQuotas) else ():
                counted = [it for it in self._leases.values() if it.holder.startswith(prefix)]
                if len(counted) >= most:
                    return Result(False, "quota")
            lease = HeldLease(action.holder, token, time_ms + action.ttl_ms)
        elif held is None or held.token != action.token:
            return Result(False, "ended", lease=held)
        elif isinstance(action, Release):
            del self._leases[action.name]
            return Result(True, version=held.token)
        else:
            assert isinstance(action, Renew)
            lease = HeldLease(held.holder, held.token, time_ms + action.ttl_ms)
        self._leases[action.name] = lease
        return Result(True, version=lease.token, values=left, lease=lease)

    def _leave(self, name: str, vector: bytes) -> None:
        vectors = self._vectors
        vectors.pop(name, None)
        vectors[name] = vector
        while (
            len(vectors) > VECTORS_LIMIT
            or len("".join(vectors).encode()) + sum(map(len, vectors.values()))
            > VECTORS_BYTES_LIMIT
        ):
            del vectors[next(iter(vectors))]

    def _read(self, key: str) -> tuple[str, bytes | None, int]:
        value, token = self._entries.get(key, (None, 0))
        return key, value, token

    def _transact(self, action: Transact, token: int) -> Result:
        changed = tuple(
            self._read(key) for key, value in action.checks if self._differs(key, value)
        )
        if changed:
            return Result(False, "changed", values=changed)
        for name, wanted in action.held:
            held = self._leases.get(name)
            if held is None or held.token != wanted:
                return Result(False, "ended", lease=held)
        values = tuple(map(self._read, action.reads))
        for key, value in action.writes:
            self._entries.pop(key, None)
            if value is not None:
                self._entries[key] = (value, token)
        return Result(True, version=token if action.writes else 0, values=values)

    def _differs(self, key: str, value: bytes | None) -> bool:
        """Return whether a key holds anything but this, in their plain forms."""
        stored, checked = (it and plain_if_valid(it) for it in (self._read(key)[1], value))
        return stored != checked
