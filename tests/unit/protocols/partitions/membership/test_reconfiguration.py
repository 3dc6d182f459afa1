"""The rules by which a leader chooses its next membership change.

A replica is a letter, which names its peer. A capital letter is another replica at the same peer.
A configuration or a placement is written as its voters, a slash, and its learners or its standby.
"""

import string

from protocols.partitions.membership.placement import Placement
from protocols.partitions.membership.reconfiguration import Replicas, next_configuration
from protocols.partitions.parameters import REPLICAS_LIMIT
from protocols.partitions.routes import NONCE_BYTES, peer_of
from protocols.raft.configuration import Configuration
from tests.support.protocols.partition_cluster import id_of


def ids(letters):
    return [id_of(letter.lower()) + letter.encode() * NONCE_BYTES for letter in letters]


def letters_of(replicas):
    return "".join(chr(replica[-1]) for replica in replicas)


def change(current, wanted, *, offered="", behind="", silent="", lost="", barred=""):
    """Return the next configuration. Replicas are healthy and caught up unless they are named."""
    configuration = Configuration.of(*map(ids, current.split("/")))
    voters, standby = wanted.split("/")
    placement = Placement(tuple(map(id_of, voters)), id_of(standby) if standby else None)
    usable = [each for each in configuration.members if each not in ids(lost)]
    healthy = set(usable) - set(ids(silent))
    replicas = Replicas(
        configuration=configuration,
        placed={peer_of(each): each for each in usable if peer_of(each) in placement.peers},
        offered=ids(offered),
        healthy=healthy,
        caught_up=healthy - set(ids(behind)),
        lost=set(ids(lost)),
        barred=set(ids(barred)),
    )
    found = next_configuration(placement, replicas)
    return found and f"{letters_of(found.voters)}/{letters_of(found.learners)}"


def test_a_partition_that_matches_its_placement_is_left_alone():
    assert change("abc/", "abc/") is None
    assert change("abc/", "abc/", silent="c") is None
    assert change("a/b", "a/b") is None
    assert change("a/b", "a/b", silent="b") is None
    assert change("a/", "a/") is None


def test_nothing_changes_until_a_replica_is_offered():
    assert change("abc/", "abd/") is None


def test_an_offered_replica_is_added_as_a_learner():
    assert change("abc/", "abd/", offered="d") == "abc/d"
    assert change("abc/e", "abd/", offered="d") == "abc/de"


def test_a_surplus_learner_makes_room_in_a_full_configuration():
    surplus = string.ascii_lowercase[3:REPLICAS_LIMIT]
    assert change(f"abc/{surplus}", "abz/", offered="z") == f"abc/{surplus[:-1]}z"


def test_a_surplus_learner_is_removed_if_nothing_else_has_to_change():
    assert change("abc/d", "abc/") == "abc/"


def test_a_surplus_learner_stays_until_its_successor_has_caught_up():
    assert change("a/b", "a/c", barred="b") is None
    assert change("a/bc", "a/c", barred="b", behind="c") is None
    assert change("a/bc", "a/c", barred="b") == "a/c"


def test_a_lost_learner_stays_until_its_successor_has_caught_up():
    assert change("a/Bb", "a/b", lost="B", behind="b") is None
    assert change("a/Bb", "a/b", lost="B") == "a/b"


def test_the_last_peer_does_not_wait_for_a_successor_of_a_learner_that_must_go():
    assert change("a/b", "a/", barred="b") == "a/"


def test_the_last_peer_keeps_a_lost_learner_only_at_another_peer():
    assert change("a/B", "a/", lost="B") is None
    assert change("a/A", "a/", lost="A") == "a/"


def test_a_voter_is_replaced_once_its_successor_has_caught_up():
    assert change("abc/d", "abd/", behind="d") is None
    assert change("abc/d", "abd/") == "abd/"
    assert change("abC/c", "abc/", lost="C") == "abc/"


def test_newcomers_are_promoted_together():
    assert change("a/b", "abc/") is None
    assert change("a/bc", "abc/", behind="c") is None
    assert change("a/bc", "abc/") == "abc/"


def test_surplus_learners_are_removed_before_the_voters_change():
    assert change("abc/de", "abd/") == "abc/d"


def test_the_voters_change_only_if_a_majority_of_the_new_ones_answers():
    assert change("abcde/", "abc/", silent="bc") is None
    assert change("abcde/", "abc/", silent="c") == "abc/"


def test_the_last_peer_takes_over_the_vote_once_it_has_caught_up():
    assert change("a/b", "b/", barred="a", behind="b") is None
    assert change("a/b", "b/", barred="a") == "b/"


def test_a_partition_shrinks_to_one_voter_only_when_voter_and_standby_have_caught_up():
    assert change("abc/", "a/b", barred="c", behind="b") is None
    assert change("abc/", "a/b", barred="c", behind="a") is None
    assert change("abc/", "a/b", barred="c", silent="b") is None
    assert change("abc/", "a/d", barred="bc") is None


def test_leaving_voters_stay_as_learners_until_the_standby_has_caught_up_again():
    assert change("abc/", "a/b", barred="c") == "a/bc"
    assert change("a/bc", "a/b", barred="c", behind="b") is None
    assert change("a/bc", "a/b", barred="c") == "a/b"


def test_a_sole_voter_that_leaves_stays_as_a_learner_too():
    assert change("a/bc", "b/c", barred="a") == "b/ac"


def test_a_lost_voter_does_not_stay_as_a_learner():
    assert change("aBc/b", "a/b", barred="c", lost="B") == "a/bc"
