"""What actors leave on the disks and in a leader's memory, and what a turn's commits hold."""

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.core.settings import CoreSettings
from mesh.definitions.limits import DEFERRED_STEPS
from mesh.testing import LocalMesh
from protocols.actors import calls, mailboxes, memory
from protocols.tasks.expiry import discarded
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.rows.rows import PartitionRows
from simulations.world.replica_disks import image_of, replicas_in

LITTLE_MEMORY = CoreSettings(tasks=TaskParameters(resident_tasks=4))

agent = Agent("storing")
box = agent.actor("box", key="name", expire="100s")


@box.handler
async def add(ctx: Context, name: str, times: int = 1) -> int:
    for _ in range(times):
        count = await ctx.memory.get("count", 0) + 1
        await ctx.memory.set("count", count)
    return count


@box.handler
async def fill(ctx: Context, name: str, count: int, anew: bool = False) -> int:
    if anew:
        await ctx.memory.delete("items")
    return await ctx.memory.append("items", *range(count))


@box.handler
async def swap(ctx: Context, name: str, values: dict[str, str]) -> list[str]:
    before = [await ctx.memory.get(each, "") for each in values]
    for each, value in values.items():
        await ctx.memory.set(each, value)
    return before


@box.handler(busy="steer")
async def hold(ctx: Context, name: str) -> int:
    await ctx.receive("go")
    return len(await ctx.actor.steering())


@box.handler
async def invalid(ctx: Context, name: str) -> int:
    await ctx.memory.set("count", 41)
    return "no number"


@box.query
async def items(ctx: Context, name: str) -> list[int]:
    return await ctx.memory.read("items")


@box.handler
async def repeat(ctx: Context, name: str, text: str) -> str:
    return text


@agent.workflow(retries=0)
async def relay(ctx: Context, skill: str, inputs: dict, key: str = ""):
    return await (ctx.options(key=key) if key else ctx).call(skill, **inputs)


def keys_on_disks(mesh, *prefixes):
    replicas = [each for peer in mesh._world.peers for each in replicas_in(image_of(peer))]  # noqa: SLF001
    return {key for each in replicas for key in each.rows if key.startswith(prefixes)}


@pytest.fixture
def mesh():
    with LocalMesh(agents=agent, settings=LITTLE_MEMORY) as running:
        yield running


@pytest.fixture
def commits(monkeypatch):
    made, commit = [], PartitionRows.commit

    def recording(rows, must_confirm):
        made.extend([dict(rows.changes)] * bool(rows.changes))
        commit(rows, must_confirm)

    monkeypatch.setattr(PartitionRows, "commit", recording)
    return made


def memory_changes(commits):
    return [mine for each in commits if (mine := [key for key in each if key.startswith(b"M/")])]


def test_a_turn_that_never_waits_commits_its_memory_with_its_result(mesh, commits):
    handle = mesh.client.submit("add", name="a", times=3)
    assert handle.result() == 3
    (commit,) = [each for each in commits if memory_changes([each])]
    assert any(key.startswith(b"j/") for key in commit)
    assert len(mesh.client.steps(handle.id)) == 6


def test_more_steps_than_can_be_deferred_are_all_applied_once(mesh):
    assert mesh.client.call("add", name="a", times=DEFERRED_STEPS) == DEFERRED_STEPS
    assert mesh.client.call("add", name="a") == DEFERRED_STEPS + 1


@pytest.mark.parametrize(
    "values",
    [
        {"large": "x" * memory.SNAPSHOT_VALUE_BYTES},
        {"small": "x", "huge": "x" * 100_000},
        {f"name {number}": str(number) for number in range(memory.SNAPSHOT_NAMES + 1)},
    ],
)
def test_what_a_snapshot_lacks_is_read_from_the_leader(mesh, values):
    assert not any(mesh.client.call("swap", name="a", values=values))
    assert mesh.client.call("swap", name="a", values=values) == list(values.values())


def test_deferred_writes_stay_if_the_result_is_invalid(mesh):
    with pytest.raises(TaskFailed):
        mesh.client.call("invalid", name="a")
    assert mesh.client.call("add", name="a") == 42


def test_an_append_to_a_long_list_changes_two_rows_of_the_memory(mesh, commits):
    mesh.client.call("fill", name="a", count=2000)
    commits.clear()
    assert mesh.client.call("fill", name="a", count=1) == 2001
    assert list(map(len, memory_changes(commits))) == [2]


def test_deleted_lists_and_expired_actors_leave_the_disks_in_portions(mesh, commits):
    mesh.client.call("fill", name="a", count=2 * discarded.ROWS_PER_STEP + 1)
    commits.clear()
    mesh.client.call("fill", name="a", count=2, anew=True)
    for peer in mesh.peers:
        mesh.kill(peer)
    for peer in mesh.peers:
        mesh.restart(peer)
    mesh.run(20)
    assert mesh.client.call("items", name="a") == [0, 1]
    assert len(keys_on_disks(mesh, b"M/")) == 3
    assert max(map(len, memory_changes(commits))) == discarded.ROWS_PER_STEP
    mesh.run(100)
    assert not keys_on_disks(mesh, b"A/", b"Q/", b"E/", b"M/", b"G/")


def test_a_long_mailbox_waits_on_disk_and_keeps_its_order(mesh, monkeypatch):
    monkeypatch.setattr(mailboxes, "HANDOVERS_PER_STEP", 1)
    holder = mesh.client.submit("hold", name="a")
    queued = mesh.client.submit_many("add", [{"name": "a"}] * 40)
    mesh.run(5)
    assert len(keys_on_disks(mesh, b"Q/")) == 40
    assert 0 < len(keys_on_disks(mesh, b"a/")) < 10
    mesh.client.send(holder.id, "go")
    assert [each.result() for each in queued] == list(range(1, 41))


def test_a_turn_reads_no_more_steering_calls_than_the_limit(mesh, monkeypatch):
    monkeypatch.setattr(mailboxes, "JOINED_LIMIT", 2)
    handles = [mesh.client.submit("hold", name="a") for _ in range(4)]
    mesh.client.send(handles[0].id, "go")
    mesh.client.send(handles[3].id, "go")
    assert [each.result() for each in handles] == [2, 2, 2, 0]


def test_values_of_several_rows_pass_through_a_channel_and_leave_it(mesh):
    text = "x" * 2_500_000
    assert mesh.client.call("relay", skill="repeat", inputs={"name": "a", "text": text}) == text
    mesh.run(5)
    assert {len(key) for key in keys_on_disks(mesh, b"O/")} == {len(b"O/00")}


def test_callers_share_a_keyed_turn_up_to_a_limit(mesh, monkeypatch):
    monkeypatch.setattr(calls, "CALLERS_LIMIT", 2)
    holder = mesh.client.submit("hold", name="a")
    call = {"skill": "add", "inputs": {"name": "a"}, "key": "once"}
    sharing = [mesh.client.submit("relay", **call) for _ in range(2)]
    mesh.run(2)
    with pytest.raises(TaskFailed, match="callers already wait"):
        mesh.client.call("relay", **call)
    mesh.client.send(holder.id, "go")
    assert [each.result() for each in sharing] == [1, 1]
    assert mesh.client.options(key="once").call("add", name="a") == 1
    with pytest.raises(TaskFailed, match="belongs to another task"):
        mesh.client.call("relay", **call | {"inputs": {"name": "a", "times": 2}})
