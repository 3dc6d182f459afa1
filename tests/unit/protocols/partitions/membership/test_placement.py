"""Where replicas go, and what a founding gives each peer."""

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.errors import ConfigurationError
from protocols.partitions.founding import found
from protocols.partitions.membership.placement import (
    Placement,
    Site,
    Situation,
    choose,
    place,
    place_voters,
)
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.storage.layout import read_founding, read_replicas
from simulations.world.store import SimulatedStore
from tests.support.protocols.partition_cluster import id_of

A, B, C, D, E = (Site(id_of(name), name) for name in "abcde")
SITES = st.lists(
    st.builds(Site, st.binary(min_size=1, max_size=2), st.sampled_from("vwxyz")),
    min_size=3,
    max_size=9,
    unique_by=lambda site: site.peer,
)


@given(SITES, st.integers(0, 255), st.randoms(use_true_random=False))
def test_a_choice_uses_distinct_hosts_and_does_not_depend_on_the_others(sites, partition, rng):
    chosen = choose(partition, 3, sites)
    assert len({site.host for site in chosen}) == min(3, len({site.host for site in sites}))
    fewer = [site for site in sites if site in chosen or rng.random() < 0.5]
    rng.shuffle(fewer)
    assert choose(partition, 3, fewer) == chosen


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        (Situation(voters=1, healthy=[B], free=[A]), [B]),
        (Situation(voters=1, healthy=[B], free=[A, C]), [A, B, C]),
        (Situation(voters=3, healthy=[A, B], silent=[C], free=[D]), [A, B, C]),
        (Situation(voters=3, healthy=[A, B], failed=[C], free=[D], slow=[E]), [A, B, D]),
        (Situation(voters=3, healthy=[A, B], failed=[C], slow=[E]), [A, B, E]),
        (Situation(voters=3, healthy=[A, B], failed=[C]), [A, B, C]),
        (Situation(voters=3, healthy=[A, B], is_shrinking=True, free=[D]), [A, B, D]),
        (Situation(voters=3, healthy=[B, A], is_shrinking=True), [A]),
        (Situation(voters=1, healthy=[B], free=[A], slow=[C]), [B]),
        (Situation(voters=1, is_shrinking=True), []),
    ],
)
def test_voters_are_kept_and_only_an_evacuation_lowers_their_number(situation, expected):
    assert sorted(place_voters(0, 3, situation)) == expected


@pytest.mark.parametrize(
    ("others", "standby"),
    [
        ({}, None),
        ({"free": [B]}, B),
        ({"learners": [B], "free": [C]}, B),
        ({"failed_learners": [B], "free": [C]}, C),
        ({"failed_learners": [B], "slow": [C]}, B),
        ({"slow": [B]}, B),
        ({"voters": 3, "healthy": [A, B]}, B),
        ({"voters": 3, "silent": [B]}, B),
        ({"voters": 3, "failed": [B]}, B),
        ({"voters": 3, "failed": [B], "revoked": {B.peer}}, None),
    ],
)
def test_the_standby_of_a_sole_voter_is_the_best_peer_that_may_ever_answer(others, standby):
    given = {"voters": 1, "healthy": [A]} | others
    situation = Situation(**given, is_shrinking=given["voters"] > 1)
    assert place(0, 3, situation) == Placement((A.peer,), standby and standby.peer)


@pytest.mark.parametrize(
    ("peers", "replication", "voters", "learners"),
    [(1, 3, 1, 0), (2, 3, 1, 1), (3, 3, 3, 0), (5, 3, 3, 0), (4, 5, 3, 0), (5, 5, 5, 0)],
)
def test_founders_agree_on_every_partition(peers, replication, voters, learners):
    sites, held, foundings = [A, B, C, D, E][:peers], Counter(), set()
    for site in sites:
        store = SimulatedStore()
        store.apply(found(site.peer, sorted(sites, reverse=site is B), 16, replication))
        foundings.add(read_founding(store))
        for record in read_replicas(store):
            assert record.replica in record.applied.configuration.members
            held[record.partition, record.applied.configuration] += 1
    assert len(foundings) == 1
    assert sorted(partition for partition, _ in held) == list(range(16))
    for (_, configuration), count in held.items():
        assert (len(configuration.voters), len(configuration.learners)) == (voters, learners)
        assert count == voters + learners


@pytest.mark.parametrize(
    ("arguments", "cause"),
    [
        (([A], 0), "1 to 256 partitions"),
        (([A], 257), "1 to 256 partitions"),
        (([A], 16, 2), "3 or 5 replicas"),
        (([B, C],), "include this one"),
        (([A, A],), "distinct"),
    ],
)
def test_a_founding_that_cannot_work_is_refused(arguments, cause):
    with pytest.raises(ConfigurationError, match=cause):
        found(A.peer, *arguments)


def test_settings_that_cannot_work_are_refused():
    with pytest.raises(ConfigurationError, match="log_bytes must be above zero"):
        PartitionParameters(log_bytes=0)
    with pytest.raises(ConfigurationError, match="does not fit into a message"):
        PartitionParameters(snapshot_chunk_bytes=2**23)
    with pytest.raises(ConfigurationError, match="at least twice"):
        PartitionParameters(election_ns=3, heartbeat_ns=2)
