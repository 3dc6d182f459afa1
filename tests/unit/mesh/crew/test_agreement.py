import pytest

from mesh.crew.agreement import digests, objections, path_of
from mesh.crew.records import Header
from mesh.crew.settings import Settings


def rules(path="team/shop", **settings):
    return Settings(**settings).rules | {"path": path}


def header(values):
    return Header("crew", "backlog", "shop", "origin/crew", {}, digests(values), "ann", 0, values)


def test_a_host_changes_only_the_rules_that_differ_from_its_own_last_run():
    crew, last = header(rules(test="old", vote=True)), digests(rules(test="old"))

    assert objections(crew, rules(test="new"), last) == [
        "`vote` is false here, and true in the crew"
    ]
    assert objections(crew, rules(test="new", vote=True), last) == []
    assert len(objections(crew, rules(test="new", vote=True), {})) == 1


def test_a_host_that_cannot_ask_the_tracker_does_not_join_a_crew_that_does():
    crew = header(rules(refresh="one line"))

    assert objections(crew, rules(refresh="another"), {}) == []
    assert objections(crew, rules(), {}) == [
        "whether there is a `refresh` is false here, and true in the crew"
    ]


def test_the_digests_of_release_0_6_count_and_the_rules_that_it_lacks_come_from_the_next_run():
    stored = {"vote": "60a33e6c", "reviewers": "60a33e6c"}
    crew = Header("crew", "backlog", "shop", "origin/crew", {}, stored, "ann", 0)

    assert objections(crew, rules(test_files=["checks"]), {}) == []
    assert objections(crew, rules(vote=True), {}) == [
        "`vote` is true here, and otherwise in the crew"
    ]
    assert objections(crew, rules(vote=True), stored) == []


@pytest.mark.parametrize(
    ("url", "is_same"),
    [
        ("git@example.org:Team/shop.git", True),
        ("https://user:word@example.org/team/shop/", True),
        ("ssh://example.org:22/srv/git/team/shop.git", True),
        ("https://example.org/other-team/shop", False),
    ],
)
def test_a_fork_is_another_repository_and_another_protocol_is_not(url, is_same):
    assert (objections(header(rules()), rules(path_of(url)), {}) == []) == is_same
