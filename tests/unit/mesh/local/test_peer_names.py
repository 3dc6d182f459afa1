"""Many peers are named in ranges."""

from mesh.local.wording.peer_names import peer_names


def test_a_few_peers_are_listed_in_the_given_order():
    assert peer_names(["peer-3", "peer-1", "peer-2"]) == "peer-3, peer-1, peer-2"


def test_many_peers_become_ranges_that_name_exactly_those_peers():
    names = [f"peer-{n}" for n in (*range(12, 0, -1), 14, 15, 99, 100, 101)]
    names += ["anna", "db-07", "db-08", "db-09", "db-10", "db-11"]
    assert peer_names(names) == (
        "anna, db-07 to db-09, db-10, db-11, peer-1 to peer-12, peer-14, peer-15, "
        "peer-99 to peer-101"
    )
