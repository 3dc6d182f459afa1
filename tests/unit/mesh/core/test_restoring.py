"""One bad record never keeps a peer from starting: it is set aside, and everything else opens."""

import random
from base64 import b64decode

import msgspec
import pytest

from mesh.core.peer import PeerCore
from mesh.core.records import encode_entries
from mesh.core.restoring import ASIDE_LIMIT, restored_core
from mesh.core.schemas import compile_schema
from protocols.blackboard.commands import Edit, WriteBoard
from protocols.errors import StorageCorrupt
from protocols.gossip.records import AcquaintanceMade
from protocols.wire import Signed, encode
from simulations.plan import draw
from simulations.run import Run
from simulations.scenario import SCENARIOS
from tests.support.core.lone_core import LoneCore

GARBAGE = b"\x93\x01\x02\x03"
NEVER_ENDING = b64decode(
    "kZKlYm9hcmSSrWJvYXJkLnNlZ21lbnSUksSAl61ib2FyZC5zZWdtZW50xCDxbtFAOrNxLTTNkVMrkaDglI2usFTq"
    "nYN3SGxn83eyds8Bop/Gv2d1MQIBxCA6bZhcO4XKGkhQaldIPV3EA79wP/8HX6oa0Z8ytD1Mo8QgFtz+Z+iAmq5N"
    "kYcCvl5z6xEOXvZaBCWnKupYpIrnLdzEQADBtJChmQ+IpJk62H9lE0RbE9W4e3GVnSWssB6+QK0dYOGDLWTCJsE5"
    "DflSLPe8j//7wtutKXSdE1gQKWaW5geRnMQg8W7RQDqzcS00zZFTK5Gg4JSNrrBU6p2Dd0hsZ/N3snbPAaKfxr9n"
    "dTECp2JhZC9vbmWocmVnaXN0ZXLEAKNwdXTEAQGQzwGin8a/bwAAz0VjkyTkur9vxACQxAA="
)
"""What commit 08ce342 wrote for a time to live of 5e18 ms, and could not read back."""


@pytest.fixture
def written():
    """A lone peer, and the records of three writes."""
    peer = LoneCore(1)
    disk = []
    for number, key in enumerate("abc"):
        edit = Edit(f"default/{key}", "put", encode(number))
        peer.core.submit(WriteBoard(number, (edit,)), peer.now)
        for record in peer.core.take_records():
            disk.append(record.data)
            peer.core.recorded(record.number)
    return peer, disk


def keys_of(core):
    return [entry.key for entry in core.board.scan("", 0)]


def test_a_record_that_does_not_decode_is_set_aside_as_a_whole(written):
    peer, disk = written
    core, aside = restored_core(lambda: LoneCore(1).core, [GARBAGE, *disk, b""], peer.now)
    assert keys_of(core) == ["default/a", "default/b", "default/c"]
    assert [each.data for each in aside] == [GARBAGE, b""]
    assert all("does not decode" in each.why for each in aside)
    again, nothing = restored_core(lambda: LoneCore(1).core, core.snapshot(), peer.now)
    assert (keys_of(again), nothing) == (keys_of(core), [])


def test_a_step_with_one_undecodable_part_is_set_aside_as_a_whole(written):
    peer, disk = written
    (board,) = msgspec.msgpack.decode(disk[-1], type=tuple[tuple[str, msgspec.Raw], ...])
    bad = encode([board, ("tasks", ["tasks.accepted", "no time"])])
    core, aside = restored_core(lambda: LoneCore(1).core, [*disk[:-1], bad], peer.now)
    assert keys_of(core) == ["default/a", "default/b"]
    assert [each.machines for each in aside] == [("board", "tasks")]


def test_a_journal_with_an_unreadable_blackboard_record_opens_without_it(written):
    peer, disk = written
    core, aside = restored_core(lambda: LoneCore(1).core, [*disk, NEVER_ENDING], peer.now)
    assert keys_of(core) == ["default/a", "default/b", "default/c"]
    assert [(each.machines, each.data) for each in aside] == [(("board",), NEVER_ENDING)]
    again, nothing = restored_core(lambda: LoneCore(1).core, core.snapshot(), peer.now)
    assert (keys_of(again), nothing) == (keys_of(core), [])


@pytest.mark.parametrize("record", [["oracle", ["oracle.said"]], ["tasks", ["tasks.dreamt", 1]]])
def test_a_record_from_a_newer_release_stops_the_start_and_is_not_set_aside(written, record):
    peer, disk = written
    with pytest.raises(StorageCorrupt, match="a newer release wrote it"):
        restored_core(lambda: LoneCore(1).core, [*disk, encode([record])], peer.now)


def test_too_many_undecodable_records_stop_the_start(written):
    peer, disk = written
    restored_core(lambda: LoneCore(1).core, [*disk, *[GARBAGE] * ASIDE_LIMIT], peer.now)
    with pytest.raises(StorageCorrupt, match="more than 64 records"):
        restored_core(lambda: LoneCore(1).core, [*disk, *[GARBAGE] * (ASIDE_LIMIT + 1)], peer.now)


@pytest.mark.parametrize(
    ("bad", "doubts"),
    [
        (encode([["voting", ["voting.standing", "maybe"]]]), True),
        (encode([["log", ["voting.standing", "maybe"]]]), True),
        (GARBAGE, True),
        (encode([["board", ["board.generation", "x"]]]), False),
    ],
)
def test_an_elector_that_lost_a_voting_record_treats_its_disk_as_an_older_copy(
    written, bad, doubts
):
    peer, disk = written
    core, _ = restored_core(lambda: LoneCore(1).core, [*disk, bad], peer.now)
    # So it is after the next start, too, however soon that comes.
    again, _ = restored_core(lambda: LoneCore(1).core, core.snapshot(), peer.now)
    for each in (core, again):
        assert (each.voting.abstention[1], each.log.abstention[1]) == (doubts, doubts)


@pytest.fixture(scope="module")
def voted():
    """A mesh that has decided, written and worked."""
    run = Run(draw(SCENARIOS["voting"], 1))
    run.execute()
    return run.world


def test_whichever_record_is_damaged_the_peer_opens_with_its_invariants(voted):
    peer = voted.peers[0]
    disk = list(peer.disk)

    def make():
        rng = random.Random(1)
        return PeerCore(
            voted.settings, peer.keyring, peer.credential, voted.root, peer.disk.boot + 1,
            rng, rng.randbytes, compile_schema, peer.disk.store,
        )  # fmt: skip

    for at in range(0, len(disk), max(1, len(disk) // 25)):
        core, aside = restored_core(make, [*disk[:at], GARBAGE, *disk[at + 1 :]], peer.clock())
        core.check()
        assert GARBAGE in [each.data for each in aside]


def test_a_machine_that_fails_on_a_record_goes_on_without_it(written):
    peer, disk = written
    stranger = AcquaintanceMade(Signed("gossip.member", peer.peer, b"no record", bytes(64)))
    bad = encode_entries([("gossip", stranger)])
    core, aside = restored_core(lambda: LoneCore(1).core, [disk[0], bad, *disk[1:]], peer.now)
    assert keys_of(core) == ["default/a", "default/b", "default/c"]
    assert [each.machines for each in aside] == [("gossip",)]
