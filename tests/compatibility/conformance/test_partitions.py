"""What the partitions store and send. These bytes change only with a new format version."""

import msgspec
import pytest

from protocols.partitions import messages
from protocols.partitions.membership.lost_majority import HeldReplica
from protocols.partitions.reports import ComparisonWanted, ReplicaReport, Report
from protocols.partitions.routes import Generation, Route
from protocols.partitions.storage import layout
from protocols.partitions.storage.checksum import checksum_of
from protocols.partitions.storage.store import Change, Row
from protocols.raft import messages as raft
from protocols.raft.configuration import Configuration
from protocols.raft.storage import Entry, HardState, Snapshot
from protocols.signals import SpaceUse
from protocols.wire import encode

PEER, NONCE = b"p" * 32, b"n" * 8
REPLICA = PEER + NONCE
FOUNDING = layout.Founding(digest=b"d" * 16, partitions=16, replication=3)
CONFIGURATION = Configuration(voters=(REPLICA,), learners=(), outgoing=())
SNAPSHOT = Snapshot(index=9, term=2, configuration=CONFIGURATION)
ENTRY = Entry(index=10, term=3, data=b"x", configuration=None)
CHUNK = messages.ChunkId(term=2, stream=3, sequence=4)
ROUTE = Route(
    partition=1,
    generation=Generation(number=2, nonce=3),
    term=4,
    leader=REPLICA,
    configuration_index=5,
    voters=(REPLICA,),
    learners=(),
)
EDITION = messages.Edition(author=PEER, boot=2, serial=3)
FROZEN = [
    (FOUNDING, "93c410 {D} 1003"),
    (ENTRY, "940a03c40178c0"),
    (
        layout.ReplicaRecord(
            partition=1,
            replica=REPLICA,
            generation=Generation(number=2, nonce=3),
            log=layout.LogRecord(
                space=4,
                start_index=5,
                start_term=1,
                segments=[layout.Segment(term=2, entries=6, size=7)],
            ),
            rows_space=8,
            hard_state=HardState(term=3, vote=REPLICA),
            applied=SNAPSHOT,
            listed_at=(1, 2),
            is_retired=True,
            retired_with=SNAPSHOT.configuration,
        ),
        "9a01c428 {P} {N} 920203940405019193020607089203c428 {P} {N} 9309029391c428 {P} {N} "
        "9090920102c3 9391c428 {P} {N} 9090",
    ),
    (
        layout.RowChanges((Change(key=b"k", value=b"v"), Change(key=b"l", value=None))),
        "92009292c4016bc4017692c4016cc0",
    ),
    (layout.ChecksumRequest(), "9101"),
    (
        raft.VoteRequest(term=1, last_index=2, last_term=3, pre_vote=True, transfer=False),
        "96b1726166742e766f74655f72657175657374010203c3c2",
    ),
    (
        raft.VoteResponse(term=1, granted=True, pre_vote=False),
        "94b2726166742e766f74655f726573706f6e736501c3c2",
    ),
    (
        raft.Append(
            term=3,
            previous_index=9,
            previous_term=2,
            entries=(ENTRY,),
            commit_index=7,
            match_index=8,
        ),
        "97ab726166742e617070656e6403090291940a03c40178c00708",
    ),
    (raft.AppendAccepted(term=1, index=2), "93b4726166742e617070656e645f61636365707465640102"),
    (
        raft.AppendRejected(term=1, index=2, hint_index=3, hint_term=4, match_index=5),
        "96b4726166742e617070656e645f72656a65637465640102030405",
    ),
    (
        raft.Heartbeat(term=1, commit_index=2, read_round=3),
        "94ae726166742e686561727462656174010203",
    ),
    (
        raft.HeartbeatResponse(term=1, read_round=2),
        "93b7726166742e6865617274626561745f726573706f6e73650102",
    ),
    (
        messages.RaftMessages(
            (
                messages.Envelope(
                    partition=1, sender=NONCE, receiver=bytes(8), message=raft.TimeoutNow(2)
                ),
            )
        ),
        "92af706172746974696f6e732e72616674919401c408 {N} "
        "c408000000000000000092b0726166742e74696d656f75745f6e6f7702",
    ),
    (
        messages.Announcement(founding=FOUNDING, routes=(ROUTE,)),
        "93b7706172746974696f6e732e616e6e6f756e63656d656e7493c410 {D} 100391970192020304c428 "
        "{P} {N} 0591c428 {P} {N} 90",
    ),
    (
        messages.ReplicaWanted(founding=FOUNDING, route=ROUTE, request=6),
        "94b9706172746974696f6e732e7265706c6963612d77616e74656493c410 {D} 1003970192020304c428 "
        "{P} {N} 0591c428 {P} {N} 9006",
    ),
    (
        messages.ReplicaOffered(partition=1, request=2, replica=NONCE),
        "94ba706172746974696f6e732e7265706c6963612d6f6666657265640102c408 {N}",
    ),
    (
        messages.ReplicaMissing(partition=1, replica=NONCE),
        "93ba706172746974696f6e732e7265706c6963612d6d697373696e6701c408 {N}",
    ),
    (
        messages.SnapshotChunk(
            partition=1,
            sender=NONCE,
            receiver=bytes(8),
            chunk=CHUNK,
            changes=(Change(key=b"k", value=b"v"),),
            snapshot=SNAPSHOT,
        ),
        "97b9706172746974696f6e732e736e617073686f742d6368756e6b01c408 {N} "
        "c4080000000000000000930203049192c4016bc401769309029391c428 {P} {N} 9090",
    ),
    (
        messages.SpaceReport(SpaceUse(level="full", used_bytes=1, limit_bytes=2, is_quota=True)),
        "92b7706172746974696f6e732e73706163652d7265706f7274 94a466756c6c0102c3",
    ),
    (
        messages.TroubleReport((("k", "d"),)),
        "92b9706172746974696f6e732e74726f75626c652d7265706f7274 9192a16ba164",
    ),
    (messages.Available(), "91b4706172746974696f6e732e617661696c61626c65"),
    (
        messages.AvailableForNow(joined_ms=1, has_slept=True),
        "93bc706172746974696f6e732e617661696c61626c652d666f722d6e6f77 01c3",
    ),
    (messages.EchoWanted(sent_at=1), "92b6706172746974696f6e732e6563686f2d77616e746564 01"),
    (
        messages.Echo(sent_at=1, round_trips_us=((PEER, 2),)),
        "93af706172746974696f6e732e6563686f 019192c420 {P} 02",
    ),
    (
        messages.ChunkQuery(partition=1, sender=NONCE, receiver=bytes(8), chunk=CHUNK, sends=5),
        "96b6706172746974696f6e732e6368756e6b2d717565727901c408 {N} c40800000000000000009302030405",
    ),
    (
        messages.ChunkAnswered(partition=1, sender=NONCE, chunk=CHUNK, wanted=5, sends=6),
        "96b9706172746974696f6e732e6368756e6b2d616e73776572656401c408 {N} 930203040506",
    ),
    (
        messages.ChecksumReport(partition=1, sender=NONCE, index=2, digest=b"d" * 16),
        "95ba706172746974696f6e732e636865636b73756d2d7265706f727401c408 {N} 02c410 {D}",
    ),
    (
        messages.IndependentChecksum(partition=1, sender=NONCE, index=2, digest=b"d"),
        "95bf706172746974696f6e732e696e646570656e64656e742d636865636b73756d01c408 {N} 02c40164",
    ),
    (
        messages.Verdict(partition=1, sender=NONCE, receiver=NONCE, index=2, is_confirmed=True),
        "96b2706172746974696f6e732e7665726469637401c408 {N} c408 {N} 02c3",
    ),
    (
        messages.ReplicaFaulty(partition=1, sender=NONCE, receiver=NONCE, term=2),
        "95b9706172746974696f6e732e7265706c6963612d6661756c747901c408 {N} c408 {N} 02",
    ),
    (
        messages.EvacuationWanted(peer=PEER, request=1),
        "93bc706172746974696f6e732e65766163756174696f6e2d77616e746564c420 {P} 01",
    ),
    (
        messages.EvacuationDone(peer=PEER, request=1, partitions=(2, 3)),
        "94ba706172746974696f6e732e65766163756174696f6e2d646f6e65c420 {P} 01920203",
    ),
    (messages.SurveyWanted(request=1), "92b8706172746974696f6e732e7375727665792d77616e746564 01"),
    (
        messages.SurveyAnswered(
            request=1,
            partitions=16,
            replicas=(HeldReplica(2, REPLICA, Generation(3, 4), 5, 6, CONFIGURATION, True),),
        ),
        "94ba706172746974696f6e732e7375727665792d616e737765726564 0110 9198"
        "02c428 {P}{N} 920304 0506 9391c428 {P}{N} 9090 c3 00",
    ),
    (
        messages.RecoveryWanted(partition=1, is_empty=False),
        "93ba706172746974696f6e732e7265636f766572792d77616e746564 01c2",
    ),
    (
        messages.ReportsWanted(request=1, comparisons=(ComparisonWanted(partition=2, after=3),)),
        "93b9706172746974696f6e732e7265706f7274732d77616e746564 01 91920203",
    ),
    (
        messages.Reports(
            request=1,
            reports=(
                Report(
                    route=ROUTE,
                    commit_index=9,
                    compared_index=8,
                    replicas=(ReplicaReport(REPLICA, lag=7, answers=True, checksum=b"d" * 16),),
                ),
            ),
        ),
        "93b2706172746974696f6e732e7265706f727473 01 9194"
        "970192020304c428 {P}{N} 0591c428 {P}{N} 90 0908 9194c428 {P}{N} 07c3c410 {D}",
    ),
    (
        messages.Bulletin(
            announcement=messages.Announcement(FOUNDING, ()),
            use=SpaceUse("full", 1, 2, is_quota=True),
            troubles=(("k", "d"),),
            keeps_tasks=True,
        ),
        "94 93b7706172746974696f6e732e616e6e6f756e63656d656e7493c410 {D} 100390 "
        "94a466756c6c0102c3 9192a16ba164 c3",
    ),
    (
        messages.SignedBulletin(edition=EDITION, body=b"b", signature=PEER * 2),
        "94b3706172746974696f6e732e62756c6c6574696e 93c420 {P} 0203 c40162 c440 {P}{P}",
    ),
    (
        messages.BulletinDigest(editions=b"d" * 16),
        "92ba706172746974696f6e732e62756c6c6574696e2d646967657374 c410 {D}",
    ),
    (
        messages.BulletinList(editions=(EDITION,), is_final=True),
        "93b8706172746974696f6e732e62756c6c6574696e2d6c697374 9193c420 {P} 0203 c3",
    ),
    (
        messages.Absences(peers=((PEER, 7),)),
        "92b3706172746974696f6e732e616273656e636573 9192c420 {P} 07",
    ),
]


@pytest.mark.parametrize(("value", "text"), FROZEN, ids=[type(each).__name__ for each, _ in FROZEN])
def test_the_bytes_are_frozen(value, text):
    data = bytes.fromhex(text.format(P=PEER.hex(), N=NONCE.hex(), D=FOUNDING.digest.hex()))
    assert encode(value) == data
    assert msgspec.msgpack.decode(data, type=type(value)) == value


def test_the_origin_of_a_restored_copy_is_frozen():
    origin = layout.Origin(FOUNDING, ((Generation(2, 3), 4, 5),))
    assert layout.ORIGIN_KEY == b"origin"
    assert encode(origin) == b"\x92" + encode(FOUNDING) + bytes.fromhex("91 93 920203 04 05")


def test_a_replica_record_without_its_last_field_is_still_read():
    (record,) = [value for value, _ in FROZEN if isinstance(value, layout.ReplicaRecord)]
    older = msgspec.msgpack.encode(msgspec.structs.astuple(record)[:9])
    found = layout.decode_stored(older, layout.ReplicaRecord)
    assert found == msgspec.structs.replace(record, retired_with=None)


def test_every_message_is_frozen():
    assert set(messages.KINDS) <= {type(value) for value, _ in FROZEN}


def test_keys_and_checksums_are_frozen():
    assert (layout.FOUNDING_KEY, layout.REPLICA_PREFIX) == (b"founding", b"replica/")
    assert layout.log_key(258).hex() == "0000000000000102"
    assert checksum_of([Row(b"k", b"v")]).hex() == "e15cd43ed138a0902627f34f3e712f56"
