"""Who pays for a batch: the owner of its newest write, apart from the reaction's own.

A batch that a write has taken over its level continues that write's chain. One that is due for any
other reason has only the owner and its token's budget, because the chain may have ended long ago.

A peer's increments supersede each other, so a leader cannot know all the writers, and cannot split
the bill. It warns if it has seen several.
"""

from msgspec.structs import replace

from protocols.board_view import KeyVersion
from protocols.tasks.causes import Link, chains_in, is_echo, of_owner, origin_in
from protocols.tasks.reactions.key_state import KeyState, Writers

MIXED = (
    "this batch has items of several owners or chains, and the newest one pays for all: to have "
    "it paid by the house, declare principal= with budget= on the reaction"
)


def note_writers(state: KeyState, version: KeyVersion, link: Link) -> None:
    """Remember the newest write of a batch, and whether it has had several parties."""
    for cause in reversed(version.added_causes) if version.is_new else ():
        if not is_echo(cause, link):
            before = state.writers or Writers(cause, 0)
            is_other = not before.parties or _party(before.newest) != _party(cause)
            state.writers = Writers(cause, min(2, before.parties + is_other))
    if not (state.is_running or (version.level or 0) > 0):
        state.writers = None


def choose_payer(state: KeyState, version: KeyVersion, link: Link, *, is_timed: bool) -> None:
    """Give a due batch the cause of its payer, after `note_cause`."""
    newest = version.cause if state.writers is None else state.writers.newest
    is_of_another = is_echo(state.cause, link) and _party(state.cause)[0] != _party(newest)[0]
    if is_timed or is_of_another or not state.cause:
        state.cause = of_owner(newest)


def take_batch(state: KeyState) -> bool:
    """Begin to count the parties of the next batch. Return whether this one has had several."""
    if (writers := state.writers) is not None:
        state.writers = replace(writers, parties=0)
    return writers is not None and writers.parties > 1


def _party(cause: bytes) -> tuple[str, tuple[bytes, ...]]:
    origin = origin_in(cause)
    return origin.owner or origin.payer, chains_in(cause)[:1]
