"""The next holder of a lease or an exclusive key sees what the last one wrote."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from mesh import Refused, TaskFailed
from mesh.agent import Agent, Context
from mesh.testing import LocalMesh
from protocols import board_vectors
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.messages import Delta, Push
from protocols.tasks.lifecycle import attempts
from protocols.tasks.state import missing_writes

agent = Agent("counters")


@agent.skill(retries=0)
async def count(ctx: Context, fails: bool = False) -> list:
    before = await ctx.board.get("n", 0)
    await ctx.board.put("n", before + 1)
    if fails:
        raise ValueError("after the write")
    return [before, ctx.is_board_stale]


@agent.workflow
async def write_and_sleep(ctx: Context) -> None:
    await ctx.board.put("n", 1)
    await ctx.sleep(3600)


@pytest.fixture
def lost(monkeypatch):
    """The kinds of messages that no blackboard receives."""
    kinds, receive = {Push}, Blackboard.receive
    monkeypatch.setattr(
        Blackboard,
        "receive",
        lambda self, link, author, message, now: (
            () if type(message) in kinds else receive(self, link, author, message, now)
        ),
    )
    return kinds


@pytest.fixture
def mesh(lost):
    with LocalMesh(peers=4, agents=agent, seed=1) as mesh:
        lost.add(Delta)
        for peer in mesh.peers:  # From now on, a write does not wait long for its second copy.
            assert not mesh.connect(peer).board.put(peer, 0).replicated
        lost.remove(Delta)
        mesh.run(20)
        yield mesh
        lost.clear()


def counted_at(mesh, peer, **inputs):
    return mesh.client.options(exclusive="n", to=peer).submit("count", **inputs)


def redriven_at(mesh, peer):
    """Returns the result of a task that goes on only when it is redriven."""
    run = counted_at(mesh, peer)
    with patch.object(missing_writes, "PATIENCE_NS", 1), pytest.raises(TaskFailed, match="Missing"):
        run.result()
    mesh.client.redrive(run.id)
    return mesh.client.handle(run.id).result()


def test_no_update_under_an_exclusive_key_is_lost_even_after_a_failure(mesh):
    runs = [counted_at(mesh, peer, fails=fails) for peer in mesh.peers for fails in (False, True)]
    assert not any(run.result()[1] for run in runs[::2])
    mesh.run(10)
    assert mesh.client.board.get("n") == len(runs)


def test_a_workflow_that_is_cancelled_while_suspended_passes_its_vector_on(mesh, lost):
    lost.add(Delta)
    run = mesh.client.options(exclusive="n", to="peer-2").submit("write_and_sleep")
    mesh.run(15)
    assert not mesh.running(run)
    run.cancel()
    assert redriven_at(mesh, "peer-3") == [0, True]


def test_no_update_under_a_lease_is_lost(mesh):
    for number, peer in enumerate(mesh.peers * 2):
        board = mesh.connect(peer).board
        grant = board.strong.lease("n")
        assert (board.get("n", 0), grant.is_stale) == (number, False)
        board.put("n", number + 1)
        assert board.strong.release(grant)


def assert_is_refused(strong, **options):
    with pytest.raises(Refused, match="lacks what its last holder") as refused:
        strong.lease("n", **options)
    assert (refused.value.kind, strong.held("n")) == ("WritesMissing", None)


def test_a_lease_stays_free_while_a_write_is_missing_and_a_redriven_task_is_told(mesh, lost):
    lost.add(Delta)
    one, two = (mesh.connect(peer).board.strong for peer in ("peer-1", "peer-2"))
    grant = one.lease("n")
    assert counted_at(mesh, "peer-1").result() == [0, False]
    one.release(grant)
    assert_is_refused(two, ttl=2)
    assert redriven_at(mesh, "peer-2") == [0, True]

    # Whoever tries again still lacks the write. The peer that has it gets the lease.
    assert_is_refused(two)
    assert one.release(one.lease("n"))
    assert_is_refused(two)
    assert counted_at(mesh, "peer-2").result() == [1, True]
    lost.clear()
    mesh.run(30)
    assert (two.lease("n").is_stale, counted_at(mesh, "peer-2").result()[1]) == (False, False)


def test_retries_do_not_prolong_the_wait_for_a_lost_write(mesh, lost, monkeypatch):
    monkeypatch.setattr(board_vectors, "MISSED_FOR_MS", 20_000)
    lost.add(Delta)
    one, two = (mesh.connect(peer).board for peer in ("peer-1", "peer-2"))
    grant = one.strong.lease("n")
    one.put("n", 1)
    one.strong.release(grant)
    for _ in range(3):
        assert_is_refused(two.strong)
        mesh.run(7)
    assert two.strong.lease("n")


def test_vectors_leave_room_for_as_many_releases_as_a_request_may_have(mesh):
    names = [f"{number:0100}" for number in range(64)]
    actions = [{"do": "acquire", "name": name, "holder": "me", "ttl_ms": 30_000} for name in names]
    grants = zip(names, mesh.client.ask("strong", {"actions": actions}), strict=True)
    mesh.client.board.put("n", 1)
    actions = [{"do": "release", "name": name, "token": it["version"]} for name, it in grants]
    assert all(each["done"] for each in mesh.client.ask("strong", {"actions": actions}))
    board = mesh.connect("peer-3").board
    assert (board.strong.lease(names[-1]).is_stale, board.get("n")) == (False, 1)
    mesh.run(20)  # The other peers have lost the push too.


def test_a_job_that_needs_a_vector_stays_pending_without_using_a_retry(mesh, lost, monkeypatch):
    job_of = attempts.job_of

    def needing(*arguments, **more):
        job = job_of(*arguments, **more)
        return replace(job, needs=job.inherits)

    monkeypatch.setattr(attempts, "job_of", needing)
    lost.add(Delta)
    counted_at(mesh, "peer-1").result()
    run = counted_at(mesh, "peer-2")
    mesh.run(20)
    lost.clear()
    assert run.result() == [1, False]


@agent.skill
async def count_elsewhere(ctx: Context, has_lock: bool) -> None:
    grant = has_lock and await ctx.board.strong.lease("n")
    await ctx.options(to="peer-4").call("count")
    if grant:
        await ctx.board.strong.release(grant)


def test_the_next_holder_depends_on_what_the_last_ones_child_has_written(mesh, lost):
    lost.add(Delta)
    mesh.client.options(exclusive="n", to="peer-2").call("count_elsewhere", has_lock=False)
    assert redriven_at(mesh, "peer-3") == [0, True]
    mesh.client.options(to="peer-2").call("count_elsewhere", has_lock=True)
    assert_is_refused(mesh.connect("peer-3").board.strong)
    lost.clear()
    mesh.run(20)
