"""Who is whose neighbour, and the tree over them."""

import random

import msgspec
import pytest

from protocols.credentials import NO_CURVE, Credential, encode_chain, issue
from protocols.gossip.local_health import LocalHealth
from protocols.gossip.rings import Rings, places_of
from protocols.versions import JOINING, OLDEST_VERSION, Software
from tests.support.protocols.gossip_mesh import HashKeyring, peer_id
from tests.unit.protocols.gossip.one import record


def view(me, records):
    def alive():
        return tuple(sorted(it.peer for it in records if it.peer != me))

    rings = Rings(me, 4, alive, LocalHealth(8, enabled=True))
    for each in random.Random(me).sample(records, len(records)):
        rings.put(each)
    rings.check()
    return rings


def views(records):
    return {each.peer: view(each.peer, records) for each in records}


def crowd(count, **changes):
    return [record(number, **changes) for number in range(count)]


def reached(all_views, start):
    """Return how often a message over the tree arrives at each peer, and its most hops."""
    arrivals, hops, wave = dict.fromkeys(all_views, 0), -1, [(start, start)]
    while wave:
        hops += 1
        assert hops <= len(all_views), "the tree has a circle"
        for _, peer in wave:
            arrivals[peer] += 1
        wave = [(at, to) for came, at in wave for to in all_views[at].branches() if to != came]
    return arrivals, hops


def test_nine_peers_are_all_neighbours_and_ten_are_not():
    small, large = view(peer_id(0), crowd(9)), view(peer_id(0), crowd(10))
    assert (len(small.neighbours()), small.forwards) == (8, False)
    assert large.forwards
    assert 2 <= len(large.neighbours()) <= 8


@pytest.mark.parametrize(("active", "forwards"), [(JOINING, False), (OLDEST_VERSION, True)])
def test_a_newcomer_forwards_nothing_until_it_has_learned_the_version(active, forwards):
    rings = view(peer_id(0), crowd(30, software=Software(active=active)))
    assert (len(rings.neighbours()) < 29, rings.forwards) == (True, forwards)


@pytest.mark.parametrize("count", [10, 33, 150])
def test_neighbours_are_mutual_and_the_tree_reaches_everybody_once(count):
    all_views = views(crowd(count))
    for peer, rings in all_views.items():
        assert len(rings.neighbours()) <= 8
        assert set(rings.branches()) <= set(rings.neighbours())
        assert all(peer in all_views[other].neighbours() for other in rings.neighbours())
    arrivals, hops = reached(all_views, peer_id(7))
    assert set(arrivals.values()) == {1}
    assert hops <= 8


def test_a_join_changes_only_the_neighbours_of_the_newcomers_neighbours():
    before, after = views(crowd(60)), views(crowd(61))
    changed = {peer for peer in before if before[peer].neighbours() != after[peer].neighbours()}
    assert changed == set(after[peer_id(60)].neighbours())


def test_a_place_depends_on_the_issuers_signature_and_not_only_on_the_key():
    def places(issuer):
        said = Credential(peer_id(99), peer_id(1), NO_CURVE, ("peer",), (), 0, 1, 1)
        signed = issue(HashKeyring(peer_id(issuer)), said)
        return places_of(peer_id(1), encode_chain(signed, signed), 4)

    assert set(places(50)).isdisjoint(places(51))


def test_an_outbound_only_member_is_a_leaf_of_its_relays():
    relays, leaf = (peer_id(3), peer_id(4)), peer_id(20)
    all_views = views([*crowd(20), record(20, relays=relays)])
    assert set(all_views[leaf].neighbours()) == set(relays)
    assert {peer for peer, it in all_views.items() if leaf in it.neighbours()} == set(relays)
    for start in (leaf, peer_id(9)):
        assert set(reached(all_views, start)[0].values()) == {1}


def test_a_leaf_without_a_live_relay_is_watched_by_neighbours_on_the_rings():
    records = [*crowd(20), record(20, relays=(peer_id(3),))]
    rings = view(peer_id(0), records)
    rings.remove(records.pop(3).peer)
    assert len(rings.around(peer_id(20))) > 2
    rings.put(msgspec.structs.replace(records[0], peer=peer_id(3)))
    assert rings.around(peer_id(20)) == (peer_id(3),)
