"""What a blackboard writes to its disk, byte for byte: frozen, as a later release starts on it.

``blackboard_disk.json`` changes only in a commit that says so. New fields at an end are made with
defaults, and come with bytes of their own beside those that are here.
"""

import json
import random
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from mesh.core.records import decode_records, encode_entries
from mesh.core.schemas import compile_schema
from protocols.blackboard import records
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.log.segments import NO_HEADER, op_hash, write_segment
from protocols.blackboard.log.version_vectors import Reach
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.sync.statements import FRONTIER_DOMAIN
from protocols.machine import MILLISECOND_NS, Now
from protocols.trust import Trust
from protocols.wire import encode
from simulations.world.store import SimulatedStore, StoreImage
from tests.support.protocols.board_segments import (
    GENERATION,
    MESH,
    READER,
    WALL_MS,
    WRITER,
    segments,
)
from tests.support.protocols.boards import chain_of

FROZEN = Path(__file__).parent / "frozen/blackboard_disk.json"
STORED = json.loads((FROZEN.parent / "blackboard_rows.json").read_text())
"""The same blackboard in mesh version 9: the rows of its store, and its journal."""
READINGS = {
    "default/a": {"n": 1, "s": "é"},
    "default/b": [1.5, None],
    "default/d": [True],
    "default/e": -3,
    "default/f": ["x"],
    "default/g": {"field": 2**40},
    "default/h": ["first"],
    "default/i": 1_500_000,
}
"""What the disk says at `WALL_MS`."""
EDITED = 11


def written() -> Iterator[msgspec.Struct]:
    """Every kind of record, in an order in which a peer may write them."""
    one, two = segments()
    writer = WRITER.peer
    chain = Reach(writer, GENERATION, 12, ((15, 16),))
    yield records.WriterKnown(chain_of(writer))
    yield records.GenerationKept(GENERATION + 1)
    yield records.SegmentKept(one.part())
    yield records.SegmentKept(two.part())
    far = write_segment(WRITER, GENERATION, 17, b"h" * 32, [one.ops[0]] * 4)
    yield records.HeadSeen(far.signed)
    yield records.SpanPassed(writer, GENERATION, 15, 16)
    yield records.GivenUp(writer, GENERATION, 18, 19)
    head = write_segment(WRITER, GENERATION + 2, 1, NO_HEADER, [one.ops[0]] * 8).signed
    yield records.ChainKept(
        writer, GENERATION + 2, 3, ((5, 6),), head, 4, (writer, GENERATION, 12), ((8, 8),)
    )
    other = write_segment(WRITER, GENERATION, 1, NO_HEADER, [one.ops[0]])
    yield records.ForkKept(one.signed, other.signed)
    yield records.FloorKept((Reach(writer, GENERATION, EDITED),))
    removed = op_hash(one.ops[EDITED - 1])
    yield records.OpsDropped(((writer, GENERATION, EDITED, removed),))
    said = encode(("board.frontier", READER.peer, 4, (chain,), (), b"l" * 16))  # As in version 14.
    yield records.FrontierHeard(said, READER.sign(FRONTIER_DOMAIN, said), WALL_MS)
    yield records.FrontierForgotten(READER.peer)
    yield records.MemberMet(WRITER.peer)


def steps() -> list[str]:
    """As the journal has them: a step each."""
    return [encode_entries([("board", each)]).hex() for each in written()]


@pytest.fixture(scope="module")
def frozen() -> list[str]:
    read: list[str] = json.loads(FROZEN.read_text(encoding="utf-8"))
    return read


def test_the_present_disk_format_matches_the_frozen_bytes(frozen: list[str]) -> None:
    assert steps() == frozen


def test_every_kind_of_record_is_frozen(frozen: list[str]) -> None:
    in_epoch = "9192a5626f61726493b9626f6172642e67656e65726174696f6e2d696e2d65706f63680507"
    assert encode_entries([("board", records.GenerationInEpoch(5, 7))]).hex() == in_epoch
    stopped = "9192a5626f61726494ad626f6172642e73746f70706564c401709007"
    assert encode_entries([("board", records.MemberStopped(b"p", (), 7))]).hex() == stopped
    recipients = "9192a5626f61726492b0626f6172642e726563697069656e747391c40170"
    assert encode_entries([("board", records.RecipientsKept((b"p",)))]).hex() == recipients
    absent = "9192a5626f61726493ac626f6172642e616273656e74c4017007"
    assert encode_entries([("board", records.MemberAbsent(b"p", 7))]).hex() == absent
    signed = "9192a5626f61726492ac626f6172642e7369676e656407"
    assert encode_entries([("board", records.ProposalSigned(7))]).hex() == signed
    raised = (
        "9192a5626f61726492b2626f6172642e666c6f6f722d7261697365649194c420" + "70" * 32 + "050790"
    )
    floor = records.FloorRaised((Reach(b"p" * 32, 5, 7),))
    assert encode_entries([("board", floor)]).hex() == raised
    both = [*frozen, *STORED["journal"], in_epoch, stopped, recipients, absent, signed, raised]
    found = decode_records(map(bytes.fromhex, both), {"board": records.RECORDS})["board"]
    assert {type(each) for each in found} == set(records.RECORDS)


@pytest.mark.parametrize("has_rows", [False, True])
def test_a_peer_that_starts_on_frozen_bytes_has_what_they_held(frozen, has_rows) -> None:
    store = SimulatedStore()
    if has_rows:
        rows = {bytes.fromhex(key): bytes.fromhex(value) for key, value in STORED["rows"].items()}
        store.restore(StoreImage({0: rows}))
        frozen = STORED["journal"]
    found = decode_records(map(bytes.fromhex, frozen), {"board": records.RECORDS})["board"]
    parameters = BoardParameters()
    board = Blackboard(
        READER,
        chain_of(READER.peer),
        parameters,
        random.Random(1),
        Trust(MESH),
        compile_schema,
        store,
    )
    board.restore(found, Now(0, WALL_MS * MILLISECOND_NS))
    entries = board.scan("", WALL_MS)
    assert {each.key: msgspec.msgpack.decode(each.value) for each in entries} == READINGS
    assert board.forked == (WRITER.peer,)
    known = {(each.generation - GENERATION): each for each in board.digest().vector}
    assert (known[0].prefix, known[0].beyond) == (12, ((15, 16),))
    assert (known[2].prefix, known[2].beyond) == (3, ((5, 6),))
    board.check()
