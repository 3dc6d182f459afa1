"""One group, message by message: the schedules that its rules are for."""

import msgspec
import pytest

from protocols.custody import log
from protocols.custody.log import entries_of
from protocols.custody.messages import DATA, Append, Entry, Members
from protocols.custody.parameters import CustodyParameters
from protocols.custody.raft import LEADER, Group
from tests.protocols.custody.group import SHARD, Ring, peer

A, B, C, D, E = (peer(name) for name in "ABCDE")


def test_an_entry_counts_when_a_majority_has_it():
    ring = Ring("ABC")
    assert ring.elect("A", "B", "C")
    ring.write("A", b"x")
    assert ring.groups["A"].records() == ()
    ring.deliver("A", "B")
    ring.deliver("B", "A")
    assert ring.groups["A"].records() == (b"x",)


def test_a_member_that_lacks_what_counts_is_not_elected():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.write("A", b"x")
    ring.talk("A", "B")
    assert not ring.elect("C", "B")
    assert ring.elect("B", "C")
    assert ring.groups["B"].records() == (b"x",)


def test_who_was_cut_off_does_not_disturb_a_leader_that_others_hear():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    term = ring.groups["A"].term
    for _ in range(5):
        ring.do("C", lambda group: group.wake(ring.now))  # it asks nobody
        ring.sleep(10)
    ring.do("A", lambda group: group.beat(ring.now))
    ring.do("C", lambda group: group.wake(ring.now))
    ring.talk("A", "B", "C")
    assert {group.term for group in ring.groups.values()} <= {term, term + 1}


def test_an_entry_of_an_older_term_counts_only_with_one_of_the_leaders_own():
    """Figure 8 of the paper, for three members; what is replicated in (c) is replaced in (d)."""
    ring = Ring("ABC")
    # (a) A leads, and its entry reaches nobody.
    assert ring.elect("A", "B", "C")
    ring.write("A", b"old")
    ring.waiting.clear()
    # (b) B leads by the vote of C, and writes another at the same index, which reaches nobody.
    ring.sleep(10)
    ring.do("B", lambda group: group.wake(ring.now))
    for _ in range(2):
        ring.deliver("B", "C")
        ring.deliver("C", "B")
    assert ring.groups["B"].role == LEADER
    ring.write("B", b"new")
    ring.waiting.clear()
    # (c) A leads again by the vote of C, and gives it the old entry, but not yet one of its term.
    ring.restart("A")
    ring.restart("B")
    ring.sleep(10)
    ring.do("A", lambda group: group.wake(ring.now))
    ring.deliver("A", "C")
    ring.deliver("C", "A")  # C has voted in B's term, so that A learns it
    ring.sleep(10)
    ring.do("A", lambda group: group.wake(ring.now))
    for _ in range(2):
        ring.deliver("A", "C")
        ring.deliver("C", "A")
    leader = ring.groups["A"]
    assert leader.role == LEADER
    old = next(at for at in range(1, leader.log.last) if leader.log.term_at(at) < leader.term - 1)
    only_old = Append(
        SHARD, 1, leader.term, old - 1, leader.log.term_at(old - 1) or 0, 0, 0,
        (Entry(leader.log.term_at(old), DATA, b"old"),),
    )  # fmt: skip
    ring.waiting.clear()
    ring.do("C", lambda group: group.receive(A, only_old, ring.now))
    ring.deliver("C", "A")
    assert ring.groups["A"].others[C].match == old, "a majority has the old entry"
    assert ring.groups["A"].counted < old, "and it does not count"
    # (d) So B may still lead, and replace it.
    ring.waiting.clear()
    assert ring.elect("B", "C")
    assert ring.groups["B"].records() == ring.records("C") == (b"new",)


class Many(Members, frozen=True, array_like=True):
    """More voters than a shard may have: of three, no two majorities could go separate ways."""

    voters: tuple[bytes, ...] = ()


def fork(monkeypatch: pytest.MonkeyPatch) -> Ring:
    """Two leaders change the members of four, neither of them with an entry that counts.

    The schedule of the bug that was found in 2015.
    """
    monkeypatch.setattr(log, "_members", msgspec.msgpack.Decoder(Many))
    ring = Ring("ABCD")
    assert ring.elect("A", "B", "C", "D")
    # A takes in E, which only the two of them hear of.
    ring.add("E")
    ring.do("A", lambda group: group.change_members(Many((A, B, C, D, E)), ring.now))
    ring.talk("A", "E")
    # The others elect B, which takes A out.
    ring.sleep(10)
    for _ in range(2):
        ring.do("B", lambda group: group.wake(ring.now))
        for _ in range(2):
            for other in "CD":
                ring.deliver("B", other)
            for other in "CD":
                ring.deliver(other, "B")
        if ring.groups["B"].role == LEADER:
            break
        ring.sleep(10)
    ring.waiting.clear()
    if ring.groups["B"].may_change:
        ring.do("B", lambda group: group.change_members(Many((B, C, D)), ring.now))
    ring.do("B", lambda group: group.beat(ring.now))
    ring.talk("B", "C")
    # A, which nobody has heard for long, is elected by D and E.
    ring.sleep(10)
    ring.do("A", lambda group: group.beat(ring.now))
    assert ring.elect("A", "D", "E")
    return ring


def differ(ring: Ring) -> bool:
    """Whether A and B have counted different entries at one index."""
    first, second = ring.groups["A"], ring.groups["B"]
    both = range(1, min(first.counted, second.counted) + 1)
    return any(first.log.term_at(index) != second.log.term_at(index) for index in both)


def test_who_has_counted_nothing_changes_no_members(monkeypatch):
    assert not differ(fork(monkeypatch))


def test_without_that_rule_two_leaders_would_go_separate_ways(monkeypatch):
    monkeypatch.setattr(Group, "may_change", property(lambda group: group.role == LEADER))
    assert differ(fork(monkeypatch))


def test_members_change_one_at_a_time_and_after_an_entry_of_the_term():
    ring = Ring("AB")
    ring.elect("A", "B")
    leader = ring.groups["A"]
    assert leader.may_change
    ring.do("A", lambda group: group.change_members(Members((A, B), (C,), True), ring.now))
    assert not leader.may_change
    with pytest.raises(AssertionError, match="one change at a time"):
        leader.change_members(Members((A,), (), True), ring.now)
    ring.talk("A", "B")
    assert leader.may_change


# Disks that forget.


def wipe(ring: Ring, name: str) -> None:
    """A member starts anew with an empty disk."""
    for link in ring.waiting:
        if name in link:
            ring.waiting[link].clear()
    ring.sleep(1)
    # Who is in the ring from its start is in no entry.
    ring.add(name, Members(ring.voters, (), True), doubtful=True)


def test_a_wiped_disk_does_not_elect_a_leader_that_lacks_what_counts():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.write("A", b"x")
    ring.talk("A", "C")
    wipe(ring, "C")
    assert not ring.elect("B", "C"), "A and C had it, and C has forgotten"
    assert ring.elect("A", "B", "C")
    assert ring.groups["A"].records() == (b"x",)


def test_all_together_elect_whoever_has_most_though_no_disk_is_trusted():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.write("A", b"x")
    ring.talk("A", "C")
    for name in "ABC":
        ring.do(name, lambda group: group.doubt(ring.now))
    assert not ring.elect("C", "B")
    assert not ring.elect("B", "A", "C"), "it lacks what counts"
    assert ring.elect("C", "A", "B")
    assert ring.groups["C"].records() == (b"x",)
    assert not any(group.is_doubtful for group in ring.groups.values())


def with_newcomer() -> Ring:
    """A leads, B has a vote, and C has caught up and has none."""
    ring = Ring("AB")
    assert ring.elect("A", "B")
    ring.add("C")
    ring.do("A", lambda group: group.change_members(Members((A, B), (C,), True), ring.now))
    ring.talk("A", "B", "C")
    return ring


def test_two_voters_are_not_all_where_a_newcomer_has_got_its_vote():
    ring = with_newcomer()
    ring.do("A", lambda group: group.change_members(Members((A, B, C), (), True), ring.now))
    ring.write("A", b"x")
    ring.talk("A", "C")
    assert ring.groups["A"].records() == (b"x",)
    wipe(ring, "A")
    assert not ring.elect("B", "A"), "it has missed that C votes, and what counted since"
    assert not ring.elect("B", "A", "C")
    assert ring.elect("C", "A", "B")
    assert ring.groups["C"].records() == (b"x",)


def test_a_newcomer_without_a_vote_stands_in_nobodys_way():
    ring = with_newcomer()
    ring.write("A", b"never counted")
    ring.talk("A", "C")
    wipe(ring, "A")
    assert ring.elect("B", "A", "C")
    assert ring.records("C") == ()


def test_nothing_counts_by_a_newcomer_that_does_not_know_of_its_vote():
    ring = with_newcomer()
    ring.write("A", b"x")
    ring.deliver("A", "C")
    ring.do("A", lambda group: group.change_members(Members((A, B, C), (), True), ring.now))
    ring.deliver("C", "A")
    assert ring.groups["A"].records() == ()
    ring.talk("A", "C")
    assert ring.groups["A"].records() == (b"x",)


def test_two_voters_are_not_all_while_the_removal_of_the_third_is_uncommitted():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.do("A", lambda group: group.change_members(Members((A, B), (), True), ring.now))
    ring.restart("A")
    backup = list(ring.disks["B"])
    assert ring.elect("C", "B")
    ring.write("C", b"x")
    ring.talk("B", "C")
    assert ring.groups["C"].records() == (b"x",)
    ring.disks["B"] = backup
    ring.restart("B")
    ring.do("B", lambda group: group.doubt(ring.now))
    assert not ring.elect("A", "B"), "only C remembers the newer term and its entry"
    assert not ring.elect("A", "B", "C")
    assert ring.elect("C", "A", "B")
    assert ring.groups["C"].records() == (b"x",)


def test_a_wiped_member_is_trusted_again_once_it_has_what_counts():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.write("A", b"x")
    ring.talk("A", "B", "C")
    wipe(ring, "C")
    ring.do("A", lambda group: group.beat(ring.now))
    ring.talk("A", "C")
    assert ring.records("C") == (b"x",)
    assert ring.groups["C"].is_doubtful, "another leader might know better"
    ring.do("A", lambda group: group.beat(ring.now))
    ring.talk("A", "B", "C")
    assert not ring.groups["C"].is_doubtful
    assert ring.elect("C", "B")


def test_what_an_earlier_life_acknowledged_is_not_counted():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.write("A", b"x")
    ring.deliver("A", "C")
    late = ring.waiting["C", "A"]
    ring.waiting.clear()
    wipe(ring, "C")
    ring.do("A", lambda group: group.beat(ring.now))
    ring.deliver("A", "C")
    ring.deliver("C", "A")
    ring.waiting["C", "A"] = late
    ring.deliver("C", "A")
    assert ring.groups["A"].records() == ()


def test_a_leader_notices_that_a_disk_is_an_older_copy():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    copy = list(ring.disks["C"])
    ring.write("A", b"x")
    ring.talk("A", "B", "C")
    ring.do("A", lambda group: group.beat(ring.now))
    ring.talk("A", "B", "C")
    ring.disks["C"] = copy
    ring.restart("C")
    for _ in range(3):
        ring.do("A", lambda group: group.beat(ring.now))
        ring.talk("A", "C")
    assert ring.groups["C"].is_doubtful
    assert ring.records("C") == (b"x",)


# Snapshots.


def test_a_snapshot_shortens_all_logs_and_reaches_newcomers():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    state = tuple(bytes([number]) * 700_000 for number in range(4))
    for record in state:
        ring.write("A", record)
    ring.talk("A", "B", "C")
    leader = ring.groups["A"]
    ring.do("A", lambda group: group.show(leader.log.last, state, ring.now))
    ring.write("A", b"later")
    ring.talk("A", "B")
    for name in "AB":
        assert ring.groups[name].log.base == leader.log.last - 1
        assert ring.records(name) == (*state, b"later")
    ring.restart("B")
    assert ring.records("B") == (*state, b"later")
    wipe(ring, "C")
    ring.do("A", lambda group: group.beat(ring.now))
    ring.talk("A", "C")
    assert ring.records("C") == (*state, b"later")


def test_what_is_longer_than_an_entry_is_put_together_again():
    ring = Ring("AB")
    ring.elect("A", "B")
    long = bytes(range(256)) * 10_000
    ring.write("A", long)
    ring.write("A", b"short")
    ring.talk("A", "B")
    assert ring.groups["A"].records() == ring.records("B") == (long, b"short")


def test_the_first_pieces_of_a_custodian_that_was_lost_are_no_record():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    first, *_ = entries_of(ring.groups["A"].term, bytes(2_000_000))
    ring.do("B", lambda group: group.receive(A, append_of(ring, first), ring.now))
    ring.waiting.clear()
    assert ring.elect("B", "C")
    ring.write("B", b"next")
    assert ring.records("B") == (b"next",)


def append_of(ring: Ring, *entries: Entry) -> Append:
    """The next entries of A, which leads."""
    group = ring.groups["A"]
    log = group.log
    return Append(SHARD, 1, group.term, log.last, log.last_term, 0, 1, entries)


def test_a_holder_keeps_no_more_of_a_shard_than_it_may():
    ring = Ring("AB", CustodyParameters(holders=3, shard_bytes=3_000_000))
    ring.elect("A", "B")
    for _ in range(5):
        ring.write("A", bytes(900_000))
        ring.talk("A", "B")
    assert ring.groups["B"].log.size <= 3_000_000
    assert ring.groups["A"].counted < ring.groups["A"].log.last


def test_a_lead_is_handed_over_with_all_that_was_written():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.write("A", b"x")
    ring.do("A", lambda group: group.hand_over(B, ring.now))
    assert not ring.groups["A"].is_keeping
    ring.talk("A", "B", "C")
    assert ring.groups["B"].is_keeping
    assert ring.groups["B"].records() == (b"x",)


def test_a_lead_that_nobody_takes_is_kept_after_another_election():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.do("A", lambda group: group.hand_over(B, ring.now))
    ring.waiting.clear()
    ring.sleep(3)
    ring.do("A", lambda group: group.beat(ring.now))
    assert ring.groups["A"].role != LEADER
    assert ring.elect("A", "C")


def test_a_refused_connection_to_the_successor_causes_no_further_message():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.do("A", lambda group: group.hand_over(B, ring.now))
    ring.waiting.clear()
    ring.do("A", lambda group: group.peer_gone(B, ring.now))
    assert not ring.waiting["A", "B"], "it would be refused too, and so on without end"
    ring.do("A", lambda group: group.beat(ring.now))
    ring.talk("A", "B", "C")
    assert ring.groups["B"].is_keeping, "the transfer goes on once the successor answers"


def test_the_last_disk_leads_alone_once_the_others_are_revoked():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.write("A", b"x")
    ring.talk("A", "B", "C")
    assert not ring.elect("C")
    ring.outcasts.add(A)
    assert not ring.elect("C")
    ring.outcasts.add(B)
    assert ring.elect("C")
    assert ring.groups["C"].members.voters == (C,)
    ring.write("C", b"y")
    assert ring.groups["C"].records() == (b"x", b"y")


def test_all_that_are_left_elect_a_leader_though_neither_disk_is_trusted():
    ring = Ring("ABC")
    ring.elect("A", "B", "C")
    ring.write("A", b"x")
    ring.talk("A", "B")
    for name in "BC":
        ring.do(name, lambda group: group.doubt(ring.now))
    assert not ring.elect("B", "C")
    ring.outcasts.add(A)
    assert not ring.elect("C", "B"), "B has more"
    assert ring.elect("B", "C")
    assert ring.groups["B"].members.voters == (B, C)
    assert ring.groups["B"].records() == (b"x",)
