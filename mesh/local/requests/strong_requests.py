"""The data types and requests of the strongly consistent store. This does no I/O."""

import os
import platform
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import SHARED, made_plain
from mesh.local.options import milliseconds
from mesh.local.parsing.durations import Duration, seconds_of
from mesh.local.requests.board_requests import BoardAsked

TTL_S = 30.0
TTL_MOST_S = 86_400


class Transaction(msgspec.Struct, frozen=True, kw_only=True):
    """The result of `board.strong.transaction`. It is true if the transaction was applied.

    Attributes:
        done: Whether all checks passed, so that the transaction was applied.
        reason: Why it was not applied: ``changed`` if a checked key had another value, ``ended`` if
            a required lease was no longer held, or ``full`` if the store has no room.
        values: The values of the keys that were read, or of those whose checks failed. None means
            that a key is absent.
        version: The version number of the writes. Versions only grow, across all keys.
    """

    done: bool
    reason: str = ""
    values: dict[str, Any] = {}
    version: int = 0

    def __bool__(self) -> bool:
        """Returns whether the transaction was applied."""
        return self.done


class Grant(msgspec.Struct, frozen=True, kw_only=True):
    """A lease (a lock that expires) that the caller has acquired with `board.strong.lease`.

    Attributes:
        name: The name of the lease.
        token: The fencing token, which grows with each new holder. Pass it to the resource that the
            lease protects, which should reject a token lower than the highest that it has seen.
        ends: The local `time.monotonic` value until which the holder may rely on the lease. It is
            counted from before the request was sent, so it is never later than the time at which
            somebody else can acquire the lease.
        is_stale: Whether the peer's blackboard lacks something that the last holder had seen. That
            takes a rolling upgrade, or a renewal at another peer, because `StrongBoard.lease`
            otherwise raises.
        ttl: The seconds for which the lease was acquired, or last renewed.
    """

    name: str
    token: int
    ends: float
    is_stale: bool = False
    ttl: float = TTL_S

    @property
    def is_held(self) -> bool:
        """Whether the holder may still rely on the lease, judged by the local clock."""
        return time.monotonic() < self.ends

    @property
    def left(self) -> float:
        """The number of seconds for which the holder may still rely on the lease."""
        return max(0.0, self.ends - time.monotonic())


class Holding(msgspec.Struct, frozen=True, kw_only=True):
    """The current holder of a lease (a lock that expires), as `board.strong.held` returns it.

    Attributes:
        name: The name of the lease.
        holder: The label that the holder gave when it acquired the lease.
        token: The lease's fencing token, with which its holder can renew or release it.
        left: The number of seconds until the lease expires, unless it is renewed or released.
        until: The time at which it expires, in seconds since 1970 by the voting peers' clocks.
    """

    name: str
    holder: str
    token: int
    left: float
    until: float


def _asked(action: dict[str, Any], read: Callable[[Any], Any]) -> BoardAsked:
    return BoardAsked("strong", {"actions": [action]}, lambda answer: read(answer[0]))


def _transaction(told: Mapping[str, Any]) -> Transaction:
    values = {key: value for key, value, _ in told["values"]}
    return Transaction(
        done=told["done"], reason=told["reason"], values=values, version=told["version"]
    )


def transaction_asked(
    checks: Mapping[str, Any],
    writes: Mapping[str, Any],
    reads: Iterable[str],
    held: Iterable[Grant],
) -> BoardAsked:
    """Returns the request for atomic checks, reads and writes, which gives a `Transaction`."""
    action = {
        "do": "transact",
        "checks": _plain(checks),
        "writes": _plain(writes),
        "reads": list(reads),
        "held": {grant.name: grant.token for grant in held},
    }
    return _asked(action, _transaction)


def _plain(values: Mapping[str, Any]) -> dict[str, Any]:
    return {key: made_plain(value, SHARED) for key, value in values.items()}


def swap_asked(key: str, expected: Any, value: Any) -> BoardAsked:
    """Returns the request for a compare-and-set, which gives whether the value was written."""
    asked = transaction_asked({key: expected}, {key: value}, (), ())
    return msgspec.structs.replace(asked, read=lambda answer: _has_room(answer[0])["done"])


def value_asked(key: str, default: Any) -> BoardAsked:
    """Returns the request for the value at a key, which gives `default` if it is absent."""

    def value(told: Mapping[str, Any]) -> Any:
        found = _transaction(told).values[key]
        return default if found is None else found

    return _asked({"do": "transact", "reads": [key]}, value)


def lease_asked(name: str, ttl: Duration, holder: str) -> BoardAsked:
    """Returns the request for a lease, which gives a `Grant`, or None if somebody holds it."""
    began, seconds = time.monotonic(), seconds_of(ttl, "ttl")
    who = holder or f"process {os.getpid()} on {platform.node() or 'a host without a name'}"
    action = {"do": "acquire", "name": name, "ttl_ms": _ttl(seconds), "holder": who}
    return _asked(action, lambda told: _grant(name, told, began, seconds))


def renewal_asked(grant: Grant, ttl: Duration | None) -> BoardAsked:
    """Returns the request to renew a lease, which gives a `Grant`, or None if it has ended."""
    began, seconds = time.monotonic(), grant.ttl if ttl is None else seconds_of(ttl, "ttl")
    action = {"do": "renew", "name": grant.name, "token": grant.token, "ttl_ms": _ttl(seconds)}
    asked = _asked(action, lambda told: _grant(grant.name, told, began, seconds))
    if ttl is not None:
        return asked
    # Stored runs have this number in the fingerprint of a renewal that states none.
    return msgspec.structs.replace(asked, recorded={"actions": [action | {"ttl_ms": _ttl(TTL_S)}]})


def release_asked(grant: Grant) -> BoardAsked:
    """Returns the request to release a lease, which gives False if it had already ended."""
    action = {"do": "release", "name": grant.name, "token": grant.token}
    return _asked(action, lambda told: bool(told["done"]))


def holding_asked(name: str) -> BoardAsked:
    """Returns the request for a lease's holder, which gives a `Holding` or None."""

    def holding(told: Mapping[str, Any]) -> Holding | None:
        lease = told.get("lease")
        if lease is None:
            return None
        until = lease["ends_ms"] / 1_000
        left = lease["left_ms"] / 1_000 if "left_ms" in lease else until - time.time()
        return Holding(
            name=name, holder=lease["holder"], token=lease["token"], left=left, until=until
        )

    # No lease has this token, so none is given back, and the one that is held is told.
    return _asked({"do": "release", "name": name, "token": 0}, holding)


def _grant(name: str, told: Mapping[str, Any], began: float, ttl: float) -> Grant | None:
    if told["reason"] == "stale":
        raise Refused(
            "WritesMissing",
            f"the lease {name!r} was not acquired, because this peer's blackboard lacks what its "
            "last holder had written: try again, or at another peer. `mesh board status` says why. "
            "After ten minutes, those writes count as lost",
        )
    if not _has_room(told)["done"]:
        return None
    is_stale = told.get("stale", False)
    return Grant(name=name, token=told["version"], ends=began + ttl, is_stale=is_stale, ttl=ttl)


def _has_room(told: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns an answer, or raises `Full`, which would otherwise look like a conflict."""
    if told["reason"] == "full":
        text = "the strong board is full: delete what is not needed"
        raise Refused(
            "Full", f"{text}. It also refuses a lease whose name and holder pass 512 bytes"
        )
    return told


def _ttl(seconds: float) -> int:
    if not 0 < seconds <= TTL_MOST_S:
        raise ValueError(f"a lease's time to live must be above zero, and at most {TTL_MOST_S} s")
    return max(1, milliseconds(seconds))
