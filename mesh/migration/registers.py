"""Reads rate limits, principals' budgets and the names of schedules from the electors' log."""

from collections.abc import Iterable

import msgspec

from mesh.definitions.limits import REGISTER_PREFIXES
from mesh.migration.copies import NOBODY
from mesh.migration.old_journals import PeerState
from mesh.migration.old_records import Reader
from protocols.identity import Ed25519Keyring
from protocols.log_clock import LogClock
from protocols.machine import Now
from protocols.voting.ledger import State
from protocols.voting.log import Log
from protocols.voting.records import (
    BlockRecord,
    LogElectorateRecord,
    LogStateRecord,
    LogVoteRecord,
    ReadmissionRecord,
)

_log_decoder: msgspec.msgpack.Decoder[msgspec.Struct] = msgspec.msgpack.Decoder(
    LogVoteRecord | BlockRecord | LogElectorateRecord | LogStateRecord | ReadmissionRecord
)


def read_registers(
    mesh: bytes, peers: Iterable[PeerState], reader: Reader, now: Now
) -> dict[str, bytes]:
    """Return the registers as the most up-to-date copy of the log has them."""
    newest, registers = (0, 0), {}
    clock = LogClock(NOBODY, lambda _: None, lambda own: own, list)  # No block is made here.
    for peer in peers:
        log = Log(Ed25519Keyring(NOBODY, mesh), b"", mesh, 1, clock)
        try:
            log.restore(reader.decode(_log_decoder, peer.log), now)
        except AssertionError:
            reader.skipped += 1  # Its own peer would set it aside and ask the other electors.
            continue
        progress = (0 if log.electorate is None else log.electorate.epoch, log.height)
        if log.height and progress > newest:
            entries = msgspec.msgpack.decode(log.state(), type=State).entries
            registers = {
                key: value for key, value, _ in entries if key.startswith(REGISTER_PREFIXES)
            }
            newest = progress
    return registers
