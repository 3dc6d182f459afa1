"""Entries whose latest state has failed. They are listed in rows, which outlast dead letters.

A key whose last task became a dead letter has a second row for as long as it keeps that version, or
a value that this task has written. `mesh reactions retry` reads these rows in pages, redrives the
dead letters that exist, and makes the other keys due.

A redriven task takes its key again before it runs, or is cancelled if the key has had a later task
or somebody else has changed it. At the gate, it and its redriven descendants take the declared
budget in each unit where that is larger. A fork, and a redrive that only finishes undo steps, hold
no key. A fork's write-back yields to a change that its peer knows of, unless its original has made
that.
"""

from msgspec.structs import replace

from protocols.board_view import KeyVersion
from protocols.reactions.key_state import KeyState, Maker, Run
from protocols.reactions.share import Share

REWRITTEN = (
    "its failed run has left it in a state that the reaction does not select, and its dead letter "
    "is gone; write the entry again, or delete it"
)
STRANDED = (
    "it was edited while its run had it in an interim state, so that run could not finish it, and "
    "no reaction selects it; write the entry again in a state that is selected, or delete it"
)


def is_failed(share: Share, key: str, state: KeyState, version: KeyVersion) -> bool:
    """Return whether a reaction's last task for an entry has failed, and no new one is due.

    The entry must still have the state that the task was given or one that it has written, unless
    the task's state is saved under ``keep_state=True``.
    """
    if state.run is not Run.FAILED or state.needs_task:
        return False
    if state.is_task_kept:
        return True
    if state.maker is Maker.LAST_TASK:
        return bool(version.digest) and key.startswith(share.terms.prefix)
    return state.recent[-1:] == (version.digest,) and share.selects(key, version)


def why_not_retried(state: KeyState, has_task: bool) -> str | None:
    """Return why a reaction's failed entry cannot be retried, or None if it can.

    Either the failed task has rewritten the entry and is gone, or an edit has left the entry in one
    of that task's interim states.
    """
    if state.maker is Maker.LAST_TASK:
        return None if has_task else REWRITTEN
    return STRANDED if state.own_states and not state.handled else None


def handle_again(share: Share, key: str, state: KeyState) -> None:
    """Reset a failed key, so that the reaction creates a new task for its present state."""
    state.handled, state.task, state.run, state.below_ms = b"", "", Run.UNFINISHED, 0
    state.kept = tuple([replace(each, has_task=False) for each in state.kept])
    if state.recent[-1:] == (b"",):  # A delete is due only after a task for a value.
        state.recent = state.recent[:-1]
    share.put(key, state)
    share.set_failed(key, is_failed=False)
    share.note_changed(key)
