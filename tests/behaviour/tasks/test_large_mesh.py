"""In a large mesh, a request asks few members, and still finds what any of them has."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator

import pytest

from mesh import Agent, Context, MeshError
from mesh.testing import LocalMesh
from protocols.limits.messages import CacheWanted
from protocols.tasks import messages
from protocols.tasks.tasks import Tasks

PEERS = 20
agent, ran = Agent("worker"), []


@agent.skill
def double(n: int) -> int:
    return 2 * n


@agent.skill(cache=600)
async def costly(n: int) -> int:
    ran.append(n)
    await asyncio.sleep(1)
    return n


@agent.skill
async def count(n: int) -> AsyncIterator[int]:
    for each in range(n):
        yield each
        await asyncio.sleep(5)


@agent.workflow
async def approve(ctx: Context) -> str:
    return await ctx.ask("Ship it?")


@pytest.fixture
def asked(monkeypatch):
    """The peers that have received each kind of message."""
    found, receive = defaultdict(set), Tasks.receive

    def counted(self, link, author, message, now):
        found[type(message)].add(id(self))
        return receive(self, link, author, message, now)

    monkeypatch.setattr(Tasks, "receive", counted)
    return found


@pytest.fixture
def mesh(asked):
    ran.clear()
    with LocalMesh(peers=PEERS, agents=agent, seed=2) as mesh:
        mesh.run(15)
        yield mesh


def test_a_list_asks_few_members_and_has_the_calls_on_the_fast_path(mesh, asked):
    assert [mesh.connect(peer).call(double, n=1) for peer in mesh.peers] == [2] * PEERS
    assert len(mesh.connect(mesh.peers[-1]).tasks()) == PEERS
    assert len(asked[messages.TasksWanted]) < PEERS / 2


def test_a_list_has_the_task_of_a_voter_that_leads_nothing(mesh, asked):
    mesh.client.decide(double, {"n": 2})
    mesh.run(1)
    assert len(mesh.connect(mesh.peers[-1]).tasks()) == 7
    assert len(asked[messages.TasksWanted]) < PEERS


def test_a_list_has_the_local_tasks_of_peers_that_have_restarted(mesh):
    mesh.client.decide(double, {"n": 2})
    mesh.run(1)
    for peer in mesh.peers[:7]:
        mesh.kill(peer)
        mesh.restart(peer)
        mesh.run(2)
    mesh.run(15)
    assert len(mesh.connect(mesh.peers[-1]).tasks()) == 7


def test_equal_calls_at_all_peers_share_one_execution(mesh, asked):
    handles = [mesh.connect(peer).submit(costly, n=7) for peer in mesh.peers]
    assert {each.result() for each in handles} == {7}
    assert ran == [7]
    assert len(asked[CacheWanted]) < PEERS / 2


def test_a_stream_is_read_from_its_worker_before_its_second_part(mesh, asked):
    began = mesh.now
    handle = mesh.connect(mesh.peers[-1]).options(to=mesh.peers[-2]).submit(count, n=3)
    parts = iter(handle.stream())
    assert next(parts).value == 0
    assert mesh.now < began + 0.5
    assert [each.value for each in parts] == [1, 2]
    assert len(asked[messages.PartsWanted]) < PEERS / 2


def test_only_a_question_that_is_not_found_is_looked_for_everywhere(mesh, asked):
    client = mesh.connect(mesh.peers[-1])
    handle = client.submit(approve)
    mesh.run(2)
    (question,) = client.questions()
    client.answer(question["id"], "yes")
    assert handle.result() == "yes"
    assert len(asked[messages.QuestionsWanted] | asked[messages.KeeperWanted]) < PEERS / 2
    with pytest.raises(MeshError, match="no peer knows"):
        client.answer("nothing", "yes")
    assert len(asked[messages.KeeperWanted]) == PEERS


def test_an_erasure_asks_and_tells_every_member(mesh, asked):
    handle = mesh.client.submit(double, n=1)
    handle.result()
    mesh.client.erase(handle.id)
    assert len(asked[messages.TasksWanted]) == len(asked[messages.TasksErased]) == PEERS


def test_a_redrive_asks_every_member_only_for_an_id_that_is_not_found(mesh, asked):
    client = mesh.connect(mesh.peers[-1])
    handle = client.submit(double, n=1)
    handle.result()
    for task, is_asked_everywhere in ((handle.id, False), ("nothing", True)):
        with contextlib.suppress(MeshError):
            client.redrive(task)
        assert asked[messages.RedriveWanted]
        assert (len(asked[messages.RedriveWanted]) == PEERS) == is_asked_everywhere
