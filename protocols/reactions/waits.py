r"""What a key waits for before its task: the parts of a join, or the time of a batch.

    no wait -> open      a join gets its first part, or a batch is seen with something in it
    open -> over         `within=` has passed since then
    any -> no wait       a join's entry has changed, or a batch is empty, or the task has ended

A join's task is created once its wait has all the parts, or is over. A join whose task has failed
keeps its parts, so that its entry can be handled again. A batch whose wait is over is due, whatever
its level. Its next wait begins when its task has ended. Any subtraction arms its level again.

The `Wait` in a key's row is the whole state, so a new leader goes on where the last one stopped.
These rows of the share follow it:

    V/NUMBER pKEY\0NAME    the value of a part
    V/NUMBER wSINCE KEY    a key that has no task, is not queued, and whose time is running

A leader keeps only the oldest of these times in memory, however many keys wait.

Invariants:
    parts-of-one-version: a join's task gets only parts that were made for the version in its input.
"""

import msgspec
from msgspec.structs import replace

from mesh.definitions.where import Where
from protocols.board_view import KeyVersion, passes
from protocols.reactions.key_state import KeyState, Part, Run, Wait
from protocols.tasks.bounds import ReactionTerms
from protocols.tasks.rows.index import NUMBER_LENGTH, number_key
from protocols.tasks.rows.rows import PartitionRows

RUNS_AGAIN = (
    "this batch was cancelled with a chain, but may have the items of others, so it runs again for "
    "what is left on its counter: to drop the items, subtract them"
)


def displaced(part: Part) -> str:
    """Return the warning that a join has used a restricted worker's result instead of another's."""
    return (
        f"the part {part.name!r} is that of the restricted {part.author}, and an unrestricted "
        "author's has lost to it: limit that token with `mesh invite --parts`"
    )


def lacking(terms: ReactionTerms, wait: Wait | None) -> tuple[tuple[str, ...], int]:
    """Return the names and the number of the results (parts) that a join still waits for.

    The names are empty if the join only states how many parts it needs.
    """
    present = {part.name for part in wait.parts} if wait else set()
    if isinstance(terms.parts, int):
        return (), max(0, terms.parts - len(present))
    names = tuple([name for name in terms.parts if name not in present])
    return names, len(names)


def is_gathering(terms: ReactionTerms, state: KeyState) -> bool:
    """Return whether a join must go on waiting for other reactions' results (parts) for a key.

    It must until the first has come, and then until it has all of them or its time is up.
    """
    return state.wait is None or not (state.wait.is_over or lacking(terms, state.wait)[1] == 0)


def follow_join(state: KeyState, version: KeyVersion) -> None:
    """Drop the results (parts) that a join has collected for a key, if no task will need them.

    Call this after the entry's present version has been recorded in `state`.
    """
    is_needed = state.is_due or state.run in (Run.RUNNING, Run.FAILED)
    if state.wait is not None and not (is_needed and state.wait.version == version.digest):
        state.wait = None


def is_unsent(state: KeyState, version: KeyVersion, where: Where) -> bool:
    """Return whether a counter has items for a batch that no task has been given yet.

    That needs a level above 0, a value that passes the filter, and no task for this version.
    """
    has_items = version.level is not None and version.level > 0
    return has_items and state.recent[-1:] != (version.digest,) and passes(version, where)


def follow_batch(state: KeyState, has_items: bool, wall_ms: int) -> None:
    """Start a batch's timer if it has items, or clear it if not, unless a task holds the key."""
    if state.is_running:
        return
    if not has_items:
        state.wait = None
    elif state.wait is None or state.wait.version:  # The reaction may have been a join.
        state.wait = Wait(wall_ms)


def end_wait(state: KeyState, version: str) -> None:
    """Clear a key's wait for a join's parts or a batch's time, because its task has ended.

    A join keeps its parts if the task has failed or the key needs another task.
    """
    if (wait := state.wait) is None or wait.version.hex() not in ("", version):
        return
    if not wait.version:
        state.wait = None
    elif state.run is Run.FAILED or state.is_due:
        state.wait = replace(wait, is_over=True)
    else:
        state.wait = None


def keep_unsent(state: KeyState, version: str) -> None:
    """Make a batch wait for a new task after its own was cancelled with one writer's chain.

    The batch may also have the items of other writers. It waits for its time even above its level,
    because that task's subtraction may be under way.
    """
    if state.recent and state.recent[-1].hex() == version and not state.is_due:
        state.recent = state.recent[:-1]


def _timed_since(state: KeyState | None) -> int | None:
    if state is None or state.wait is None or state.wait.is_over:
        return None
    return None if state.is_running or state.ticket else state.wait.since_ms


class WaitRows:
    """One share's rows for the values of joins' parts, and for the timers of waiting keys.

    Attributes:
        oldest_ms: No timer began before this time. It is None if there is no timer.
    """

    def __init__(self, rows: PartitionRows, prefix: bytes, has_timers: bool) -> None:
        self._rows = rows
        self._parts, self._timers = prefix + b"p", prefix + b"w"
        self.oldest_ms: int | None = 0 if has_timers else None

    def follow(self, key: str, before: KeyState | None, after: KeyState | None) -> int:
        """Update the stored timer of a key, and delete the join results that it no longer lists.

        Return the change in the number of timers: -1, 0 or 1.
        """
        changes = self._rows.changes
        if before is not None and before.wait is not None:
            kept = {part.name for part in after.wait.parts} if after and after.wait else set()
            for part in before.wait.parts:
                if part.name not in kept:
                    changes[self._part(key, part.name)] = None
        old, new = _timed_since(before), _timed_since(after)
        if old is not None and old != new:
            changes[self._timers + number_key(old) + key.encode()] = None
        if new is not None and old != new:
            changes[self._timers + number_key(new) + key.encode()] = b""
            self.oldest_ms = new if self.oldest_ms is None else min(new, self.oldest_ms)
        return (new is not None) - (old is not None)

    def put_part(self, key: str, name: str, value: bytes) -> None:
        """Store one reaction's result (part) for a join. The caller lists it in the key's row."""
        self._rows.changes[self._part(key, name)] = value

    def values(self, key: str, wait: Wait) -> dict[str, msgspec.Raw]:
        """Return the encoded results (parts) that other reactions have given a join for one key.

        `wait` lists the parts that have arrived. They are returned by name, in sorted order.
        """
        found = {part.name: self._rows.get(self._part(key, part.name)) for part in wait.parts}
        return {name: msgspec.Raw(value) for name, value in sorted(found.items()) if value}

    def oldest(self, most: int) -> list[tuple[int, str]]:
        """Return up to `most` running timers as (start in ms, key) pairs, oldest first."""
        rows = self._rows.first(self._timers, most) if self.oldest_ms is not None else []
        names = [row.removeprefix(self._timers) for row, _ in rows]
        return [(int(it[:NUMBER_LENGTH], 16), it[NUMBER_LENGTH:].decode()) for it in names]

    def _part(self, key: str, name: str) -> bytes:
        return self._parts + key.encode() + b"\0" + name.encode()
