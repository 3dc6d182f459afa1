"""The frozen rows of reactions. Another digest or partition would handle every key again."""

from protocols.blackboard.key_versions import _digest_of
from protocols.blackboard.log.ops import Op
from protocols.blackboard.values.crdts import Entry
from protocols.board_view import Extent
from protocols.reactions.key_state import KeyState, Need, Part, Wait
from protocols.reactions.share import ReactionProgress, Share, partition_of_key
from protocols.reactions.start import Start
from protocols.tasks.bounds import ReactionTerms
from protocols.tasks.rows.rows import PartitionRows


def test_a_reaction_has_its_frozen_rows():
    rows, terms = PartitionRows(0, None, None), ReactionTerms("r", "a/")
    share = Share(
        0, rows, None, ReactionProgress(1, "s", ticket=5, started=2, done=3, failed=4), 0,
        terms,
    )  # fmt: skip
    extent = Extent(b"o", b"c", 7, b"a")
    state = KeyState(extent, handled=b"h", recent=(b"r",), task="t", need=Need.DUE)
    share.set_queued("a/k", state, is_queued=True)
    share.put("a/k", state)
    share.save()
    assert {key: value.hex() for key, value in rows.changes.items()} == {
        b"U/r": "9801a173060102030400",
        b"V/0000000000000001ka/k": (
            "dc001594c4016fc4016307c40161c4016891c40172a174c2c30600c400c2c2c200c400c2c290c2909090"
        ),
        b"V/0000000000000001q0000000000000006": "612f6b",
    }


def test_a_key_has_its_frozen_partition_and_digest():
    assert [partition_of_key("r", f"a/{key}", 16) for key in "abc"] == [1, 5, 12]
    for kind, frozen in {"register": "4d78b14157cbdfec", "pheromone": "fb4e7b2b3d20773c"}.items():
        op = Op(b"w", 1, 1, "a/k", kind, b"", "put", b"\x01", (), 9)
        assert _digest_of(Entry("a/k", kind, b"\x01", b"w", 0), [op]).hex() == frozen


def test_names_a_start_and_failed_entries_have_their_frozen_rows():
    rows, terms = PartitionRows(0, None, None), ReactionTerms("n", "a/", renamed_from="r")
    share = Share(0, rows, None, ReactionProgress(1, "s"), 0, terms, origin="r")
    share.history.start = Start(7, b"v")
    share.declare("s", terms)
    share.set_failed("a/k", is_failed=True)
    assert b"U/r" in rows.changes
    assert rows.changes[b"V/0000000000000001fa/k"] == b"\x01"
    assert rows.changes[b"V/0000000000000001h"].hex() == "9892a172a16e9207c401760100c0c080a0"


def test_a_waiting_join_has_its_frozen_rows():
    rows = PartitionRows(0, {}, None)
    terms = ReactionTerms("r", "a/", parts=2, within_ms=9)
    share = Share(0, rows, None, ReactionProgress(1, "s"), 0, terms)
    share.declare("s", terms)
    share.put("a/k", KeyState(need=Need.DUE, wait=Wait(7, False, b"d", (Part("n", "t", 1),))))
    share.waits.put_part("a/k", "n", b"\x01")
    own = {key.removeprefix(share.prefix): value.hex() for key, value in rows.changes.items()}
    assert (own[b"pa/k\0n"], own[b"w0000000000000007a/k"]) == ("01", "")
    assert own[b"ka/k"].endswith("9407c2c401649193a16ea17401")
    assert own[b"h"].endswith("80a001c3")
