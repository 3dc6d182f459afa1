"""Restores a core from its journal, and sets aside the records that cannot be restored.

If a record does not decode, or its machine rejects it, only the contents of that record are lost.

The two voting machines cannot simply skip a record, because an elector has promised not to
contradict what it has signed. They drop their records from the rejected one onwards, and treat the
journal as an older copy. So the elector asks the other electors before it signs again
(docs/design/voting.md#a-disk-that-is-an-older-copy). The blackboard asks other peers at each start
for the data that its disk lacks, and writes under sequence numbers that nobody has seen.
"""

from collections.abc import Callable, Iterable

import msgspec

from mesh.core.peer import NotRestored, PeerCore
from mesh.core.records import SetAside, encode_entries, sort_records
from mesh.core.routing import BOARD, LOG, RECORD_KINDS, VOTING
from protocols.errors import StorageCorrupt
from protocols.machine import Now
from protocols.voting.records import ReadmissionRecord

ELECTORS = frozenset({VOTING, LOG})
"""The machines that may not forget what they signed."""
ASIDE_LIMIT = 64
"""The most records that may be set aside. With more, the damage is no isolated accident, and the
peer refuses to start."""


def restored_core(
    make: Callable[[], PeerCore], records: Iterable[bytes], now: Now
) -> tuple[PeerCore, list[SetAside]]:
    """Return a core that is restored from a journal, and the records that were set aside.

    Args:
        make: gives a new core, the same each time.
        records: the data of step records, oldest first.
        now: the time of the start.

    Raises:
        StorageCorrupt: Too many of the records cannot be restored.
    """
    by_machine, aside = sort_records(records, RECORD_KINDS)
    while True:
        if len(aside) > ASIDE_LIMIT:
            raise StorageCorrupt(
                f"more than {ASIDE_LIMIT} records of the journal cannot be restored, the first "
                f"for this reason: {aside[0].why}"
            )
        core = make()
        has_forgotten = any(not each.machines or ELECTORS & {*each.machines} for each in aside)
        try:
            core.take_back(_as_older_copy(by_machine) if has_forgotten else by_machine, now)
            break
        except NotRestored as error:
            aside.append(_take_out(make, by_machine, error, now))
    aside += [
        SetAside((BOARD,), encode_entries([(BOARD, record)]), why)
        for record, why in core.board.unread
    ]
    return core, aside


def _as_older_copy(by_machine: dict[str, list[msgspec.Struct]]) -> dict[str, list[msgspec.Struct]]:
    """Add the records that make this elector ask the others before it signs again."""
    doubted = dict(by_machine)
    for machine in sorted(ELECTORS):
        records = by_machine[machine]
        bars = [each.bar for each in records if isinstance(each, ReadmissionRecord)]
        doubted[machine] = [*records, ReadmissionRecord(True, bars[-1] if bars else 0)]
    return doubted


def _take_out(
    make: Callable[[], PeerCore],
    by_machine: dict[str, list[msgspec.Struct]],
    error: NotRestored,
    now: Now,
) -> SetAside:
    """Takes out the first record with which a machine cannot be restored."""
    machine = error.machine
    records = by_machine[machine]
    before = {name: by_machine[name] for name in error.restored}

    def is_restored(count: int) -> bool:
        try:
            make().take_back({**before, machine: records[:count]}, now)
        except NotRestored:
            return False
        return True

    if not records or not is_restored(0):
        raise error
    good, bad = 0, len(records)
    while bad - good > 1:
        middle = (good + bad) // 2
        if is_restored(middle):
            good = middle
        else:
            bad = middle
    end = len(records) if machine in ELECTORS else bad
    out = records[good:end]
    del records[good:end]
    data = encode_entries([(machine, record) for record in out])
    return SetAside((machine,), data, str(error))
