"""One task for the changes of several posted chains, such as the items that they add to one log.

The task belongs to the chain of the newest change, which pays for it. The others wait until it has
ended, and fail with it. If that chain is cancelled, the key becomes due again in one of the others,
so that their changes are not dropped. A put or a delete replaces the earlier changes, and their
chains go on. `overflow` stores the chains for which the key's row has no room.

A task never moves to another chain. If its entry is replaced by another chain before it begins, it
ends as superseded, and that chain gets a task of its own.
"""

from collections.abc import Callable

from protocols.board_view import KeyVersion
from protocols.reactions.key_state import KeyState, Need, distinct, take_back
from protocols.tasks.causes import chains_in


def note_merged(state: KeyState, version: KeyVersion, was_due: tuple[bytes, ...]) -> None:
    """Record which other chains' changes to a key are also handled by the key's next task.

    They are stored in `state.merged`. Call this after `note_cause`. `was_due` has the cause that
    was due before that call, if any.
    """
    if state.is_due and version.merges:
        state.merged = distinct((state.cause, *version.added_causes, *was_due, *state.merged))[1:]
    else:
        state.merged = ()


def note_unjudged(state: KeyState, version: KeyVersion) -> None:
    """Keep open the posted chains that have changed a key, until a reaction can check the key.

    This peer's copy of the blackboard is too stale to tell whether the changes need a task.
    """
    if version.is_new:
        causes = distinct((version.cause, *version.added_causes, *state.merged))
        state.merged = tuple([cause for cause in causes if chains_in(cause)])


def hand_on(state: KeyState, is_superseded: bool, is_cancelled: Callable[[bytes], object]) -> None:
    """Pass the changes of a superseded or cancelled task on to the key's next task.

    Changes of chains that are cancelled are dropped.
    """
    if left := [cause for cause in state.carried if not is_cancelled(cause)]:
        if not (state.is_due or is_superseded):
            take_back(state)
            state.need, state.cause = Need.DUE, left[0]
        first = (state.cause,) if state.is_due else ()
        state.merged = distinct((*first, *state.merged, *left))[len(first) :]


def waiting_chains(state: KeyState) -> tuple[bytes, ...]:
    """Return the posted chains that have changed a key, and still wait for its reaction's task."""
    if not (state.cause or state.merged or state.carried or state.kept):
        return ()
    carried = state.carried[1:] if state.is_running else ()
    kept = [each.cause for each in state.kept if not each.has_task]
    causes = (state.cause if state.is_due else b"", *state.merged, *carried, *kept)
    return tuple(dict.fromkeys(chain for cause in causes for chain in chains_in(cause)))
