"""A required label chooses among the agents of one peer."""

import pytest

from mesh.agent import Agent
from mesh.agent.outcome import UsageLimit
from mesh.testing import LocalMesh
from tests.behaviour.agents.coders import Coder, mesh_of


def sized(layout="", seconds=0):
    return [Coder(name, layout, seconds, labels=name) for name in ("small", "large")]


@pytest.mark.parametrize(
    ("layout", "options"),
    [("", {}), ("", {"strategy": "least_loaded"}), ("", {"to": "peer-1"}), ("quotes", {})],
)
def test_only_the_agent_with_the_label_gets_the_task(layout, options):
    with mesh_of(layout, *sized(layout, seconds=0.2)) as mesh:
        labels = ["large"] * 4 + ["small"] * 4
        handles = [
            mesh.client.options(requires=it, **options).submit("fix", issue=0) for it in labels
        ]
        assert [handle.result() for handle in handles] == labels
        assert [row["labels"] for row in mesh.client.agents()] == [["large"], ["small"]]


def test_a_backlog_for_one_agent_neither_holds_up_the_other_nor_times_out():
    with mesh_of("", *sized(seconds=5)) as mesh:
        large = mesh.client.options(requires="large", timeout=6, retries=0)
        backlog = [large.submit("fix", issue=n) for n in range(3)]
        mesh.run(1)
        assert mesh.client.options(requires="small").submit("fix", issue=0).result(5.5) == "small"
        assert [handle.result() for handle in backlog] == ["large"] * 3


def test_a_task_waits_while_its_agent_is_paused():
    small, large = sized()
    large.error = lambda ctx, issue: None if large.issues[1:] else UsageLimit("no", 10)
    with mesh_of("", small, large) as mesh:
        handle = mesh.client.options(requires="large").submit("fix", issue=0)
        assert handle.result() == "large"
        assert len(mesh.client.why(handle.id)["history"]) <= 3


def test_labels_that_no_agent_of_the_skill_has_on_its_own_count_for_all():
    coders = sized(seconds=1)
    with LocalMesh(
        peers=1, agents=[*[it.agent for it in coders], Agent("x", labels="gpu")]
    ) as mesh:
        for requires in ("gpu", ["small", "large"]):
            handles = [mesh.client.options(requires=requires).submit("fix", issue=0) for _ in "ab"]
            assert {handle.result() for handle in handles} == {"small", "large"}
