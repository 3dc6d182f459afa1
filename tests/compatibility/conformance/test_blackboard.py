"""What blackboards say to each other and keep, byte for byte: frozen, because peers of two
releases share one, and what was signed years ago is still relayed.

``blackboard.json`` changes only in a commit that says so. New fields at an end are made with
defaults, and come with bytes of their own beside those that are here.
"""

import json
from pathlib import Path

import msgspec
import pytest

from protocols.blackboard.log.ops import decode_op
from protocols.blackboard.log.retirement import name_of
from protocols.blackboard.log.segments import (
    SegmentPart,
    header_hash,
    is_signed,
    op_hash,
    read_part,
)
from protocols.blackboard.log.version_vectors import Reach, Retired
from protocols.blackboard.messages import (
    KINDS,
    AskBatches,
    AskDelta,
    AskDigest,
    AskHashes,
    AskOps,
    AskOwn,
    AskRetired,
    AskSignatures,
    AskSketch,
    AskStatement,
    AskWriters,
    BoardDigest,
    BucketsShown,
    BucketSums,
    Delta,
    Described,
    DigestShown,
    Dot,
    ForkShown,
    Frontier,
    FrontierShown,
    Hashes,
    Omitted,
    Own,
    Proposal,
    ProposalShown,
    Push,
    RetiredShown,
    ShortDigest,
    Signature,
    SignaturesShown,
    Sketch,
    Stored,
    WritersShown,
)
from protocols.blackboard.sync.proposals import (
    PROPOSAL_DOMAIN,
    SIGNATURE_DOMAIN,
    proposal_id,
    signed_bytes,
)
from protocols.blackboard.sync.statements import FRONTIER_DOMAIN
from protocols.wire import Codec, encode, tag_of
from tests.support.protocols.board_segments import (
    GENERATION,
    READER,
    WALL_MS,
    WRITER,
    segments,
)

FROZEN = Path(__file__).parent / "frozen/blackboard.json"


def pruned() -> SegmentPart:
    """The third op of the first segment, and hashes for the others."""
    one, _ = segments()
    return one.part({3: None})


def messages() -> list[msgspec.Struct]:
    one, two = segments()
    chain = Reach(WRITER.peer, GENERATION, 12)
    floor = (Reach(WRITER.peer, GENERATION, 3),)
    frontier = encode(Frontier(READER.peer, 4, (chain,), (), b"l" * 16))
    earlier = encode((WRITER.peer, [(GENERATION - 1, 2, [(4, 5)])]))
    retired = (Retired(WRITER.peer, GENERATION, name_of(earlier)),)
    proposal = encode(Proposal(READER.peer, WALL_MS, (chain,), retired))
    differences = ((WRITER.peer, GENERATION, 13),)
    signed = WRITER.sign(
        SIGNATURE_DOMAIN, signed_bytes(proposal_id(proposal), differences, WALL_MS)
    )
    described = Described(
        WRITER.peer, GENERATION, 1, 11,
        (Omitted(1, 1, Dot(WRITER.peer, GENERATION, 10)), Omitted(4, 5)),
    )  # fmt: skip
    return [
        WritersShown((b"credential",)),
        AskWriters((WRITER.peer,)),
        Push((one.part(), two.part()), is_ack_wanted=True),
        Stored(GENERATION, 12),
        AskOwn(GENERATION),
        Own(GENERATION, 12),
        BoardDigest(
            (chain,), floor, b"l" * 16, True, WALL_MS, WALL_MS >> 12, b"e" * 16, b"r" * 8, retired
        ),
        AskDelta(7, (chain,)),
        Delta(7, (pruned(),), (described,), True, (two.signed,)),
        ForkShown(one.signed, two.signed),
        FrontierShown(frontier, READER.sign(FRONTIER_DOMAIN, frontier)),
        AskSketch(8, b"s" * 16, 0, 32),
        Sketch(8, 0, bytes(range(48))),
        AskHashes(9, b"s" * 16, b"h" * 8),
        Hashes(9, b"h" * 16, False),
        AskOps(10, b"s" * 16, b"h" * 16),
        AskDigest(11),
        DigestShown(11, BoardDigest((chain,), floor, b"l" * 16), True),
        AskStatement(),
        ProposalShown(proposal, READER.sign(PROPOSAL_DOMAIN, proposal)),
        SignaturesShown(
            proposal_id(proposal), (Signature(WRITER.peer, differences, WALL_MS, signed),)
        ),
        AskSignatures(WALL_MS, proposal_id(proposal), WRITER.peer[:4]),
        AskBatches(True),
        ShortDigest(bytes(range(128)), b"l" * 16, WALL_MS >> 12, b"e" * 16, b"r" * 8, WALL_MS),
        BucketSums(((3, bytes(range(128))),)),
        BucketsShown(bytes((7, 200)), (chain,), floor, True),
        AskRetired((name_of(earlier),)),
        RetiredShown((earlier,)),
    ]


def older() -> dict[str, msgspec.Struct]:
    """What releases before a field was added say."""
    described = Described(WRITER.peer, GENERATION, 1, 11, (Omitted(4, 5),))
    chain = Reach(WRITER.peer, GENERATION, 12)
    floor = (Reach(WRITER.peer, GENERATION, 3),)
    return {
        "board.delta without heads": Delta(7, (pruned(),), (described,), True),
        "board.digest without a clock": BoardDigest((chain,), floor, b"l" * 16, True),
        "board.digest without what ends": BoardDigest((chain,), floor, b"l" * 16, True, WALL_MS),
        "board.digest without roles": BoardDigest(
            (chain,), floor, b"l" * 16, True, WALL_MS, WALL_MS >> 12, b"e" * 16
        ),
        "board.digest without retired chains": BoardDigest(
            (chain,), floor, b"l" * 16, True, WALL_MS, WALL_MS >> 12, b"e" * 16, b"r" * 8
        ),
    }


def made() -> dict[str, dict[str, str]]:
    one, two = segments()
    return {
        "messages": {tag_of(type(each)): encode(each).hex() for each in messages()},
        "segments": {
            "whole": encode(one.part()).hex(),
            "next": encode(two.part()).hex(),
            "pruned": encode(pruned()).hex(),
        },
        "hashes": {
            "op": op_hash(one.ops[0]).hex(),
            "header": header_hash(one.signed).hex(),
            "root": one.header.root.hex(),
        },
    }


@pytest.fixture(scope="module")
def frozen() -> dict[str, dict[str, str]]:
    read: dict[str, dict[str, str]] = json.loads(FROZEN.read_text(encoding="utf-8"))
    return read


def test_the_present_encoding_matches_the_frozen_bytes(frozen: dict[str, dict[str, str]]) -> None:
    assert made() == {name: each for name, each in frozen.items() if name != "older"}


def test_every_kind_of_message_is_frozen(frozen: dict[str, dict[str, str]]) -> None:
    assert list(frozen["messages"]) == [tag_of(kind) for kind in KINDS]


def test_frozen_messages_are_read_as_what_they_were(frozen: dict[str, dict[str, str]]) -> None:
    codec = Codec(KINDS)
    for message in messages():
        data = bytes.fromhex(frozen["messages"][tag_of(type(message))])
        assert encode(codec.decode(data)) == data
        assert type(codec.decode(data)) is type(message)


def test_what_older_releases_say_is_read(frozen: dict[str, dict[str, str]]) -> None:
    codec = Codec(KINDS)
    said = older()
    assert list(frozen["older"]) == list(said)
    for name, data in frozen["older"].items():
        assert codec.decode(bytes.fromhex(data)) == said[name]


def test_frozen_segments_are_proven_whole_and_pruned(frozen: dict[str, dict[str, str]]) -> None:
    decoder = msgspec.msgpack.Decoder(SegmentPart)
    found = {
        name: read_part(decoder.decode(bytes.fromhex(data)))
        for name, data in frozen["segments"].items()
    }
    for segment in found.values():
        assert is_signed(READER, segment.header, segment.signed)
    assert [decode_op(op).action for op in found["whole"].ops.values()][-1] == "delete"
    assert decode_op(found["pruned"].ops[2]).key == "default/c"
    assert found["next"].header.previous == header_hash(found["whole"].signed)
