"""Tasks carry tags, which their children and scheduled runs inherit."""

import pytest

from mesh.agent import Agent, Context
from mesh.client import TaskFailed
from mesh.definitions.limits import TAG_NAME_LIMIT, TAG_VALUE_LIMIT, TAGS_LIMIT
from tests.support.local_mesh.workflow_rig import local_mesh


def family() -> Agent:
    agent = Agent("family")

    @agent.skill
    async def leaf() -> None: ...

    @agent.skill
    async def middle(ctx: Context) -> None:
        await ctx.options(key="shared").call("leaf")

    @agent.workflow
    async def top(ctx: Context) -> None:
        await ctx.options(tags={"stage": "late", "own": "yes"}).call("middle")

    return agent


def test_children_inherit_tags_and_their_own_replace_them():
    with local_mesh(family()) as mesh:
        client = mesh.client.options(tags={"ticket": 7}).options(tags={"stage": "early"})
        client.call("top")
        tags = {task["skill"].partition("@")[0]: task["tags"] for task in mesh.client.tasks()}
    assert tags["top"] == {"stage": "early", "ticket": "7"}
    assert tags["middle"] == tags["leaf"] == {"own": "yes", "stage": "late", "ticket": "7"}


def test_a_child_is_refused_if_it_would_have_too_many_tags():
    with local_mesh(family()) as mesh:
        client = mesh.client.options(tags={f"t{n}": n for n in range(TAGS_LIMIT)}, retries=0)
        with pytest.raises(TaskFailed, match="including those that it inherits"):
            client.call("top")


@pytest.mark.parametrize(
    ("tags", "error", "text"),
    [
        ({f"t{n}": "" for n in range(TAGS_LIMIT + 1)}, ValueError, "at most 16 tags"),
        ({"n" * (TAG_NAME_LIMIT + 1): ""}, ValueError, "not a valid name"),
        ({"": "v"}, ValueError, "not a valid name"),
        ({"a=b": "v"}, ValueError, "not a valid name"),
        ({"n": "v" * (TAG_VALUE_LIMIT + 1)}, ValueError, "has 257 characters"),
        ({"n": None}, TypeError, "expected str"),
        (["urgent"], TypeError, "expected a dict"),
    ],
)
def test_invalid_tags_are_refused_at_once(tags, error, text):
    with local_mesh(family()) as mesh, pytest.raises(error, match=text):
        mesh.client.options(tags=tags)
