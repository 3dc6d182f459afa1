"""Keeps an entry's selected states until they have had their tasks (``keep_state=True``).

By default, every change of an entry withdraws a selected state whose handler has not begun. With
``keep_state=True``, an expiry and the write-back of another reaction do not. The key's row then
holds each selected state until its task has ended, and the states get their tasks in order. A
failed one stays until the next task, so that it can be redriven.

The leader cannot overlook such a state: a write-back waits until it has looked
(`requests.LookAtEntry`), and an expired value stays readable for a minute.

For a reaction with `keep_state=True`, another one's write-back always waits, so that no edit is
overlooked either. That takes a round trip, and a commit only if the leader had not looked yet.
"""

from collections.abc import Callable

from protocols.board_view import Extent, KeyVersion
from protocols.reactions.key_state import KeptState, KeyState
from protocols.tasks.causes import ENTRY, decode_cause

EXPIRY, EDIT = "(expiry)", "(edit)"
"""What has moved an entry on, if no reaction has. Neither is a valid name."""
KEPT_LIMIT, KEPT_BYTES = 64, 1536 * 1024
"""What one row holds. A further state is reported as missed if it is gone before there is room."""


def mover_of(key: str, version: KeyVersion, own_names: tuple[str, ...]) -> str:
    """Return what has made this version of an entry: a reaction's name, `EXPIRY` or `EDIT`.

    A name is returned only for the write-back of another reaction's run for the same key.
    """
    if version.has_expired:
        return EXPIRY
    name = EDIT
    for cause in map(decode_cause, version.added_causes or (version.cause,)):
        if cause is None or cause.path[-1][:2] != (ENTRY, key):
            return EDIT
        name = cause.path[-1].name
    return EDIT if name in own_names else name


def keep(
    state: KeyState, version: KeyVersion, mover: str, selects: Callable[[KeyVersion], bool]
) -> None:
    """Update the entry's values that a reaction with ``keep_state=True`` saves for its tasks.

    An edit drops the saved values. The value of `version` is added if it needs a task and fits.
    """
    has_changed = version.digest != state.judged or (version.is_new and not version.digest)
    kept = () if has_changed and mover == EDIT else state.kept
    kept = tuple([each for each in kept if selects(version_of(each))])
    if state.is_due and version.digest and all(each.digest != version.digest for each in kept):
        new = KeptState(
            version.digest, version.value, state.cause, version.extent.clock, version.needs,
            version.stamp_ms,
        )  # fmt: skip
        if len(kept) < KEPT_LIMIT and size_of((*kept, new)) <= KEPT_BYTES:
            kept = (*kept, new)
    state.kept, state.judged = kept, version.digest if kept else b""


def size_of(kept: tuple[KeptState, ...]) -> int:
    """Return about how many bytes an entry's saved values take in a reaction's row for its key."""
    return sum([len(it.value) + len(it.cause) + len(it.clock) + len(it.needs) for it in kept])


def earlier_state(state: KeyState, version: KeyVersion) -> KeptState | None:
    """Return the oldest saved value of an entry that still needs its task (``keep_state=True``).

    Return None if there is none, or if it is the entry's present version.
    """
    first = next((each for each in state.kept if not each.has_task), None)
    return None if first is None or first.digest == version.digest else first


def version_of(kept: KeptState) -> KeyVersion:
    """Rebuild an entry's version from the value that a reaction has saved for its task."""
    return KeyVersion(
        extent=Extent(clock=kept.clock), live_ops=1, is_new=False, is_included=True,
        is_explained=True, digest=kept.digest, value=kept.value, stamp_ms=kept.stamp_ms,
        cause=kept.cause, needs=kept.needs,
    )  # fmt: skip
