"""The guards of reactions."""

from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from mesh.definitions import selection
from protocols import board_view
from protocols.blackboard.key_versions import KeyVersions
from protocols.blackboard.values import turns
from protocols.board_view import Extent, KeyVersion
from protocols.reactions import key_state
from protocols.reactions.key_state import KeyState, Need, Run
from protocols.reactions.late_reads import LateReads
from protocols.reactions.reactions import Reactions
from protocols.reactions.share import Share
from protocols.tasks.worker import worker
from simulations.mutants.patches import Mutant, Patch, Patches, nothing


def _rows(stored: Callable[[KeyState], KeyState | None]) -> Patch:
    put = Share.put

    def changed(self: Share, key: str, state: KeyState | None) -> None:
        put(self, key, state and stored(state))

    # The checker has to notice it, and not only the leader's own assertion.
    return Patches(patch.object(Share, "put", changed), patch.object(Reactions, "check", nothing))


def _dropped_rows() -> Patch:
    """Drops only the first rows, because a key without a row would start tasks for ever."""
    drops = iter(range(20))

    def stored(state: KeyState) -> KeyState | None:
        is_kept = state.is_running or state.is_due or next(drops, None) is None
        return state if is_kept else None

    return _rows(stored)


def _versions(**fields: Any) -> Patch:
    version = KeyVersions.version

    def changed(self: KeyVersions, key: str, recorded: Extent, wall_ms: int) -> KeyVersion:
        return replace(version(self, key, recorded, wall_ms), **fields)

    return patch.object(KeyVersions, "version", changed)


_ANY, _LAG, _LOSSES = ("reactions",), ("reactions-lag",), ("reactions-losses",)
_ORDERS = ("reactions-orders",)

REACTION_MUTANTS = (
    Mutant(
        "a reaction keeps the state that its task was created with",
        lambda: Patches(
            patch.object(LateReads, "is_up_to_date", lambda *_: True),
            patch.object(worker, "is_replaced", lambda *_: False),
        ),
        _ORDERS,
    ),
    Mutant(
        "a write-back replaces an edit that its peer has",
        lambda: patch.object(KeyVersions, "must_yield", lambda *_: False),
        _ORDERS,
    ),
    Mutant(
        "a write-back wins over a concurrent edit",
        lambda: patch.object(turns, "without_yielded", lambda cell: cell),
        _ORDERS,
    ),
    Mutant(
        "a reaction drops the version row when its task has ended",
        _dropped_rows,
        _ANY,
    ),
    Mutant(
        "a reaction's row does not say which version was handled",
        lambda: _rows(lambda state: replace(state, handled=b"")),
        _ANY,
    ),
    Mutant(
        "a reaction starts a task for a key that has one",
        lambda: _rows(lambda state: replace(state, run=Run.DONE)),
        _ANY,
    ),
    Mutant(
        "a reaction forgets a change that comes during a task",
        lambda: _rows(
            lambda state: replace(state, need=Need.NOTHING) if state.is_running else state
        ),
        _ANY,
    ),
    Mutant(
        "a reaction relies on the change feed alone",
        lambda: patch.object(Share, "is_scanning", False),
        _ANY,
    ),
    Mutant(
        "a reaction's leader acts on a copy that is behind",
        lambda: _versions(is_included=True, is_explained=True),
        _LAG,
    ),
    Mutant("a reaction runs at a host that is behind", lambda: _versions(needs=b""), _LAG),
    Mutant(
        "a reaction waits for ever for a lost version",
        lambda: patch.object(Reactions, "_is_lost", lambda *_: False),
        _LOSSES,
    ),
    Mutant(
        "a reaction fires again while its level stays high",
        lambda: patch.object(key_state, "_stays_above", lambda *_: False),
        _ANY,
    ),
    Mutant(
        "a reaction never fires again for a level",
        lambda: patch.object(key_state, "_stays_above", lambda state, *_: bool(state.below_ms)),
        _ANY,
    ),
    Mutant(
        "a reaction ignores its filter",
        lambda: Patches(
            patch.object(board_view, "matches", lambda *_: True),
            patch.object(selection, "matches", lambda *_: True),
        ),
        _ANY,
    ),
    Mutant("a reaction does not count hops", lambda: _versions(cause=b""), _ANY),
)
