"""A token for all runs reads no sensitive result of another principal."""

from collections.abc import AsyncIterator
from typing import Annotated

import msgspec
import pytest

from mesh import Agent, Context, Forbidden, Sensitive
from mesh.local.sensitive import MASK
from mesh.testing import LocalMesh
from protocols.tasks.catalogue import Catalogue

KEY = "key-of-the-tenant"
Word = Annotated[str, Sensitive]
agent = Agent("keys")


class Issued(msgspec.Struct):
    name: str
    key: Word


def make() -> Word:
    return KEY


@agent.workflow
async def issue(ctx: Context) -> Issued:
    return Issued("first", await ctx.step(make))


@agent.workflow
async def rotate(ctx: Context) -> None:
    await ctx.step(make)


@agent.skill
async def issue_many(ctx: Context) -> AsyncIterator[Word]:
    for _ in range(2):
        yield KEY
        await ctx.sleep(5)


@pytest.fixture
def mesh():
    with LocalMesh(agents=[agent], peers=3) as started:
        yield started


@pytest.fixture
def operator(connect):
    return connect("operator", "peer-3", all_runs=True)


def test_only_the_principal_and_the_owner_of_the_mesh_get_the_whole_result(
    mesh, alice, operator, connect
):
    run = alice.submit("issue")
    assert operator.handle(run.id).result() == {"name": "first", "key": MASK}
    for client in (alice, mesh.client, connect("other", principal="alice", all_runs=True)):
        assert client.handle(run.id).result()["key"] == KEY
    assert operator.call("issue")["key"] == KEY
    shown = [read(run.id) for read in (operator.task, operator.why, operator.steps)]
    assert KEY not in repr([shown, list(operator.tasks())])
    assert operator.handle(operator.fork(run.id, "1")["task"]).result()["key"] == MASK


def test_a_stream_is_masked_while_it_runs_and_afterwards(alice, operator):
    run = alice.submit("issue_many")
    for _ in range(2):
        assert list(operator.handle(run.id).parts()) == [MASK, MASK]
    assert list(run.parts()) == [KEY, KEY]


def test_a_sensitive_step_is_not_exported(alice, operator):
    run = alice.submit("rotate")
    run.result()
    with pytest.raises(Forbidden):
        operator.export(run.id)


def test_all_is_masked_where_the_skill_is_not_known(alice, operator, monkeypatch):
    run = alice.submit("issue")
    run.result()
    monkeypatch.setattr(Catalogue, "spec", lambda *_: None)
    assert operator.handle(run.id).result() == operator.task(run.id)["result"] == MASK
