"""What a reaction records about one key, and whether the key's present version needs a task.

idle    -> queued    a version is due, and there is no room or no host
idle    -> running   a version is due, and its task is created
queued  -> running   its turn has come; the task gets the version of that moment
queued  -> idle      the key has changed again, and is no longer selected
running -> running   the key has changed before the handler began, which gets the new version
running -> idle      its task has ended; it is looked at again if it became due meanwhile
"""

from collections.abc import Iterable
from copy import copy
from math import ceil, log2

import msgspec
from msgspec.structs import replace

from mesh.limits import LATEST_MS, UNDECODABLE
from mesh.where import Where, matches
from protocols.board_view import Extent, KeyVersion
from protocols.tasks.bounds import ReactionTerms
from protocols.tasks.causes import Link, chains_in, decode_cause, is_echo

MERGED_LIMIT = 32
"""How many posted chains wait for one task. The reports of older ones say "superseded"."""
RECENT_LIMIT = 8
"""How many handled versions of a key are recognised if they reappear, after a newer one is lost."""


class KeyState(msgspec.Struct, array_like=True):
    """The row of one reaction and key.

    Attributes:
        extent: What the leader's copy had of the key when it last looked.
        handled: The digest of the version that needs no further task, if the key still has it.
        recent: The digests of the versions that got the last tasks, oldest first.
        task: The id of the last of these tasks.
        is_due: The version that was seen last needs a task.
        ticket: Its place in the queue, or 0.
        below_ms: When a level that has had its task will have decayed to the threshold, unless it
            is raised. It is 0 once the level has been there.
        cause: The cause of the change that is due. A delete may be collected before its task.
        has_failed: Its last task is a dead letter, whose redrive needs this row.
        was_removed: A delete or an expiry was seen while the recorded version was awaited. Its
            tombstone may be collected before that wait ends.
        has_yielded: The write-back of its last task was dropped, and no task has been told yet.
        written_turn: The turn of its last task, if that has written the key. A concurrent edit can
            still win over that write.
        seen: A version vector that includes what its tasks have written. Each attempt waits for it.
        is_rewritten: Its last task has made the state that was seen last. If that was a delete,
            nothing else shows it once the tombstone is collected.
        is_missed: It has been counted as missed, and has not been due since.
        own_states: The states that its last task has written, oldest first (`interim_states`).
        is_unfinished: That task has failed or was stopped, or its write-back has yielded.
        merged: The causes of other posted chains' changes that wait with it (`merged_changes`).
        carried: The same for the changes that its running or failed task has, its own first.
        counted: The posted chains that count this key as open.
    """

    extent: Extent = Extent()
    handled: bytes = b""
    recent: tuple[bytes, ...] = ()
    task: str = ""
    is_running: bool = False
    is_due: bool = False
    ticket: int = 0
    below_ms: int = 0
    cause: bytes = b""
    has_failed: bool = False
    was_removed: bool = False
    has_yielded: bool = False
    written_turn: int = 0
    seen: bytes = b""
    is_rewritten: bool = False
    is_missed: bool = False
    own_states: tuple[bytes, ...] = ()
    is_unfinished: bool = False
    merged: tuple[bytes, ...] = ()
    carried: tuple[bytes, ...] = ()
    counted: tuple[bytes, ...] = ()


def observe(state: KeyState, version: KeyVersion, terms: ReactionTerms, where: Where) -> None:
    """Record a version, and decide whether it is due.

    The leader's copy must include the recorded version, unless that has been given up as lost. It
    may still come back then, so the row remembers it until another value gets a task.
    """
    if not version.is_included and _is_from_before(state, version):
        state.is_due = False
    elif not version.is_included and version.digest not in (b"", state.handled):
        trial = copy(state)
        _record(trial, version, terms, where)
        state.is_due = trial.is_due
    else:
        _record(state, version, terms, where)


def note_removal(state: KeyState, version: KeyVersion) -> None:
    """Remember that a key was deleted or has expired, although it cannot be judged yet."""
    if not (version.digest or version.is_in_doubt) and _is_later(state, version):
        state.was_removed = True


def needs_fresh_copy(state: KeyState, version: KeyVersion) -> bool:
    """Return whether a level may look low only because some writes have yet to arrive."""
    has_expired = version.extent.expired_ms > state.extent.expired_ms
    has_decayed = 0 < state.below_ms <= version.read_ms
    return has_expired or has_decayed or not (version.is_included and version.is_explained)


def goes_back(state: KeyState, version: KeyVersion, terms: ReactionTerms, where: Where) -> bool:
    """Return whether a state from before the handled version would get a task."""
    if version.is_new or not state.handled:
        return False
    trial = copy(state)
    observe(trial, version, terms, where)
    return trial.is_due


def _record(state: KeyState, version: KeyVersion, terms: ReactionTerms, where: Where) -> None:
    state.extent, state.was_removed = version.extent, False
    if not version.digest:
        state.below_ms = 0
        state.is_due = terms.deletes and bool(state.recent and state.recent[-1])
        return
    if version.is_new and not version.is_included and version.digest != state.handled:
        state.below_ms = 0  # What had raised the level may be lost, and a missed alarm is worse.
    if terms.above is not None and state.has_failed and state.recent[-1:] != (version.digest,):
        state.below_ms, state.handled = 0, b""  # No alarm has been raised for this level yet.
    has_only_decayed = version.half_life_ms and state.handled and not version.is_new
    if _stays_above(state, version, terms.above) or has_only_decayed:
        state.handled = version.digest
    elif state.handled != version.digest:
        state.handled = b""
    state.is_due = not state.handled and _is_selected(version, terms.above, where)


def note_cause(state: KeyState, version: KeyVersion, link: Link, was_due: bool) -> None:
    """Choose the chain that the next task continues, after `observe`.

    An expiry is no write, and so begins a new chain. A reaction's own write does not replace the
    cause of a change that is waiting, or a busy key would look like an endless loop.
    """
    if not state.is_due:
        state.cause = b""
    elif version.is_new:
        others = (each for each in (version.cause, *version.new_causes) if not is_echo(each, link))
        state.cause = next(others, state.cause if was_due else version.cause)
    elif version.digest and not version.merges and chains_in(version.cause):
        # After a loss, a write that the extent already covers can become the key's value.
        state.cause = state.cause if was_due and state.cause else version.cause


def distinct(causes: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the first cause of each nest of posted chains, as far as there is room."""
    firsts: dict[tuple[bytes, ...], bytes] = {}
    for cause in causes:
        if len(firsts) >= MERGED_LIMIT:
            break
        firsts.setdefault(chains_in(cause), cause)
    return tuple(firsts.values())


def note_yield(state: KeyState, version: KeyVersion) -> None:
    """Notice a write-back that has lost since, after `observe`. A new entry begins afresh."""
    if not (version.digest or state.is_due):
        state.has_yielded, state.written_turn = False, 0
    elif state.written_turn and version.turns is not None and version.digest not in state.recent:
        state.has_yielded |= state.written_turn not in version.turns


def is_rewritten(state: KeyState, version: KeyVersion) -> bool:
    """Return whether a key's last task has made its present state, before `observe`."""
    if not version.digest and version.extent.expired_ms > state.extent.expired_ms:
        return False
    if not (version.digest or version.is_new):
        return state.is_rewritten and not state.was_removed
    cause = decode_cause(version.cause)
    if cause is None or cause.run != state.task:
        return False
    # A fork writes with the same cause, but without a turn. A restore drops turns and the clock.
    return version.has_turn or (state.is_rewritten and not (version.is_new and state.extent.clock))


def take_back(state: KeyState) -> None:
    """Undo `start` for a task whose handler has not begun. The task still holds the key."""
    state.handled, state.recent, state.below_ms = b"", state.recent[:-1], 0


def start(state: KeyState, version: KeyVersion, terms: ReactionTerms, task: str) -> None:
    """Record that a version has got its task."""
    if not state.is_running:
        state.carried = ()  # These chains have failed with the last task.
    if state.merged or state.carried or (version.merges and chains_in(state.cause)):
        carried = distinct((state.cause, *state.merged, *state.carried))
        state.merged, state.carried = (), carried if version.merges else ()
    state.handled, state.task, state.is_running, state.is_due = version.digest, task, True, False
    state.extent, state.has_failed, state.was_removed = version.extent, False, False
    if terms.above is not None:
        state.extent = replace(state.extent, alarm_clock=version.alarm_clock)
    state.recent = (*state.recent, version.digest)[-RECENT_LIMIT:]
    state.below_ms, state.cause = _below_ms(version, terms.above), b""
    state.has_yielded, state.written_turn, state.is_rewritten = False, 0, False
    state.own_states, state.is_unfinished = (), False


def _is_from_before(state: KeyState, version: KeyVersion) -> bool:
    """Return whether a key is only missing, or back at a version that has had its task."""
    if _is_later(state, version):
        return False
    return version.digest in state.recent if version.digest else not state.was_removed


def _is_later(state: KeyState, version: KeyVersion) -> bool:
    return version.is_new or version.extent.expired_ms > state.extent.expired_ms


def _stays_above(state: KeyState, version: KeyVersion, above: float | None) -> bool:
    """Update `below_ms`, and return whether the level has been high since its last task."""
    below_ms = _below_ms(version, above)
    had_decayed = version.is_new and version.stamp_ms >= state.below_ms
    if not below_ms or had_decayed or version.has_restarted:
        state.below_ms = 0
    elif version.is_new:
        state.below_ms = below_ms
    return bool(state.below_ms)


def _below_ms(version: KeyVersion, above: float | None) -> int:
    """Return until when a level stays above a threshold without further writes, or else 0."""
    if above is None or version.level is None or version.level <= above:
        return 0
    if not version.half_life_ms or above <= 0:
        return LATEST_MS
    return version.read_ms + ceil((log2(version.level) - log2(above)) * version.half_life_ms)


def _is_selected(version: KeyVersion, above: float | None, where: Where) -> bool:
    return (above is None or _below_ms(version, above) > 0) and passes(version, where)


def passes(version: KeyVersion, where: Where) -> bool:
    """Return whether a value passes a filter."""
    try:
        return not where or matches(where, msgspec.msgpack.decode(version.value))
    except UNDECODABLE:
        return False
