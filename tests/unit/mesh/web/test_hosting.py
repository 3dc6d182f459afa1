"""The warning about skills that have lost their last host."""

from mesh.web.hosting import NAMED_LIMIT, hostless_warning


def peer(name, state, *skills):
    return {"name": name, "state": state, "skills": skills}


def test_a_skill_that_a_running_peer_hosts_in_any_version_is_not_named():
    assert not hostless_warning([peer("a", "suspect", "sum@2"), peer("b", "dead", "sum@1")])


def test_a_skill_is_named_with_the_peers_that_hosted_it():
    peers = [peer("a", "alive"), peer("b", "dead", "sum@1", "sum@2"), peer("c", "left", "sum@1")]
    assert "hosts sum (last hosted by b, c)." in hostless_warning(peers)


def test_only_a_few_skills_are_named():
    skills = [f"s{number}@1" for number in range(NAMED_LIMIT + 2)]
    assert "(last hosted by a), and 2 more." in hostless_warning([peer("a", "dead", *skills)])
