"""The header's count of peers, and the warning about skills that have lost their last host."""

from mesh.web.hosting import NAMED_LIMIT, as_found, health_of, hostless_warning


def peer(name, state, *skills):
    return {"id": name, "name": name, "state": state, "skills": skills}


def test_a_local_peer_that_has_just_died_is_not_counted_although_gossip_has_it_alive():
    peers = [peer("a", "alive"), peer("b", "alive", "sum@1"), peer("c", "alive")]
    assert health_of(peers) == ([], "3 of 3", "good")
    found = as_found(peers, {"b": "down", "c": "paused"})
    assert health_of(found) == (["b", "c"], "1 of 3", "bad")
    assert "sum (last hosted by b)" in hostless_warning(found)


def test_a_skill_that_a_running_peer_hosts_in_any_version_is_not_named():
    assert not hostless_warning([peer("a", "suspect", "sum@2"), peer("b", "dead", "sum@1")])


def test_a_skill_is_named_with_the_peers_that_hosted_it():
    peers = [peer("a", "alive"), peer("b", "dead", "sum@1", "sum@2"), peer("c", "left", "sum@1")]
    assert "hosts sum (last hosted by b, c)." in hostless_warning(peers)


def test_only_a_few_skills_are_named():
    skills = [f"s{number}@1" for number in range(NAMED_LIMIT + 2)]
    assert "(last hosted by a), and 2 more." in hostless_warning([peer("a", "dead", *skills)])
