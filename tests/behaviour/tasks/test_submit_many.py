"""Tasks are submitted in batches, and those that nobody waits for are not followed."""

import pytest

from mesh.agent import Agent, Context
from mesh.client import BatchRefused, TaskFailed, core
from mesh.client.generated.batches import BATCHES_LIMIT
from protocols.tasks.routing import result_watches
from simulations.world.world import PARTITIONS
from tests.support.local_mesh.workflow_rig import local_mesh

CHUNK = 8
agent = Agent("numbers")


@agent.skill(slots=8)
def double(n: int) -> int:
    return 2 * n


@agent.skill
async def letters(ctx: Context):
    yield "a"
    await ctx.sleep(100)
    yield "b"


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(core, "CHUNK", CHUNK)
    monkeypatch.setattr("mesh.client.batch_reader.BATCH", CHUNK)
    monkeypatch.setattr(core, "FOLLOWED_LIMIT", 3)


@pytest.fixture
def mesh():
    with local_mesh(agent, peers=3) as made:
        yield made


def numbers(count):
    return ({"n": n} for n in range(count))


def submitted(mesh):
    return sorted(
        mesh.client.why(task["task"])["input"]["n"] for task in mesh.client.tasks(limit=999)
    )


def test_handles_come_in_order_and_batches_take_turns_at_the_partitions(mesh):
    counts = []
    handles = mesh.client.submit_many(double, numbers(100), progress=counts.append)
    assert counts == [*range(CHUNK, 100, CHUNK), 100]
    assert [handle.result() for handle in handles] == list(range(0, 200, 2))
    assert min(handle.copies for handle in handles) >= 2
    partitions = [mesh.client.task(handle.id)["partition"] for handle in handles]
    assert all(len(set(partitions[at : at + CHUNK])) == 1 for at in range(0, 100, CHUNK))
    assert len(set(partitions)) == PARTITIONS
    assert mesh.client.submit_many(double, []) == []


def test_inputs_are_read_only_a_few_batches_ahead(mesh):
    read, ahead = [], []
    inputs = (read.append(each) or each for each in numbers(100))
    mesh.client.submit_many(double, inputs, progress=lambda done: ahead.append(len(read) - done))
    assert max(ahead) == (BATCHES_LIMIT - 1) * CHUNK


def test_a_call_with_keys_can_be_repeated(mesh):
    first = mesh.client.options(key="job").submit_many(double, numbers(20))
    keys = (f"job/{n}" for n in range(30))
    again = mesh.connect("peer-2").submit_many(double, numbers(30), keys=keys)
    assert [handle.id for handle in again[:20]] == [handle.id for handle in first]
    assert submitted(mesh) == list(range(30))


@pytest.mark.parametrize("wrong", ["text", object()], ids=["for the peer", "for the client"])
@pytest.mark.parametrize("key", [None, "job"])
def test_after_a_refusal_the_rest_is_submitted_exactly_once(mesh, wrong, key):
    inputs = iter([{"n": wrong if n == 19 else n} for n in range(100)])
    with pytest.raises(BatchRefused, match="InvalidInput: input 19: ") as caught:
        mesh.client.options(key=key).submit_many(double, inputs)
    error = caught.value
    assert (error.index, error.outcome_unknown, error.inputs[0]) == (19, False, {"n": wrong})
    assert all(error.tasks[:19])
    assert submitted(mesh) == [n for n, task in enumerate(error.tasks) if task]
    assert error.accepted == len(submitted(mesh))
    error.inputs[0] = {"n": 19}
    handles = mesh.client.options(key=key).submit_many(double, inputs, resume=error)
    assert len(handles) == 100 - error.accepted
    assert submitted(mesh) == list(range(100))


@pytest.mark.parametrize("kind", [iter, list])
def test_the_rest_of_a_refused_call_is_not_mistaken_for_its_first_tasks(mesh, kind):
    client = mesh.client.options(key="job")
    inputs = kind([{"n": object() if n == 19 else 1} for n in range(30)])
    with pytest.raises(BatchRefused):
        client.submit_many(double, inputs)
    with pytest.raises(ValueError, match="resume="):
        client.submit_many(double, inputs[20:] if kind is list else inputs)
    client.submit_many(double, [{"n": 1}] * 29)
    assert len(mesh.client.tasks()) == 29


@pytest.mark.parametrize("how", ["no keys", "the option", "own keys"])
def test_equal_inputs_keep_their_keys_however_often_a_call_is_resumed(mesh, how):
    wrong = {19: "text", 20: object(), 23: "text", 90: "text", 149: "text"}
    inputs = ({"n": wrong.get(n, 1)} for n in range(150))
    keys = (f"job/{n}" for n in range(150)) if how == "own keys" else None
    client, error = mesh.client.options(key="job" if how == "the option" else None), None
    for _ in wrong:
        with pytest.raises(BatchRefused) as caught:
            client.submit_many(double, inputs, keys=keys, resume=error)
        error = caught.value
        del error.inputs[0]
        with pytest.raises(ValueError, match="delete it from both"):
            client.submit_many(double, inputs, keys=keys, resume=error)
        del error.keys[0]
    client.submit_many(double, inputs, keys=keys, resume=error)
    found = {task["key"] for task in mesh.client.tasks(limit=999)}
    assert (error.read, len(found)) == (150, 145)
    assert how == "no keys" or found == {f"job/{n}" for n in range(150) if n not in wrong}


def test_an_unknown_skill_is_refused_with_the_first_batch(mesh):
    with pytest.raises(BatchRefused, match=r"accepted: 0 of the 8 inputs") as caught:
        mesh.client.submit_many("triple", numbers(100))
    assert caught.value.kind == "UnknownSkill"


def test_an_error_of_the_iterable_is_raised_once_the_inputs_before_it_are_accepted(mesh):
    with pytest.raises(ValueError, match="no key for input 20") as caught:
        mesh.client.submit_many(double, numbers(30), keys=map(str, range(20)))
    assert caught.value.__notes__ == ["submit_many had submitted 20 inputs before this"]
    assert submitted(mesh) == list(range(20))


def test_nothing_is_lost_or_doubled_when_the_home_peer_dies(mesh):
    def kill(accepted):
        if accepted == 3 * CHUNK:
            mesh.kill("peer-1")

    handles = mesh.client.submit_many(double, numbers(100), progress=kill)
    assert [handle.result() for handle in handles] == list(range(0, 200, 2))
    assert submitted(mesh) == list(range(100))


@pytest.mark.parametrize("dead", [("peer-2", "peer-3"), ("peer-1", "peer-2", "peer-3")])
def test_a_retry_after_an_unknown_outcome_submits_each_input_once(mesh, dead):
    def kill(accepted):
        for name in dead if accepted == 3 * CHUNK else ():
            mesh.kill(name)

    inputs = numbers(100)
    with pytest.raises(BatchRefused) as caught:
        mesh.client.options(patience=1).submit_many(double, inputs, progress=kill)
    assert caught.value.outcome_unknown
    for name in dead:
        mesh.restart(name)
    mesh.run(30)
    mesh.client.submit_many(double, inputs, resume=caught.value)
    mesh.run(30)
    assert submitted(mesh) == list(range(100))
    assert len(mesh.client.tasks("done")) == 100


def test_a_peer_accepts_more_tasks_than_it_can_follow(mesh, monkeypatch):
    monkeypatch.setattr(result_watches, "AWAITED_LIMIT", 2 * CHUNK)
    later = mesh.client.options(delay=100, patience=1)
    handles = [later.submit(double, n=n) for n in range(40)]
    handles += later.submit_many(double, numbers(40))
    assert {handle.state for handle in handles} == {"accepted"}  # Most must wait to attach.
    assert [handle.result() for handle in handles] == 2 * list(range(0, 80, 2))


def test_a_detached_handle_keeps_waiting_through_a_failover(mesh):
    handles = mesh.client.options(delay=100).submit_many(double, numbers(20))
    with pytest.raises(TimeoutError):
        handles[0].result(timeout=1)
    mesh.kill("peer-1")
    assert [handle.result() for handle in handles] == list(range(0, 40, 2))


def test_a_detached_task_that_met_its_deadline_has_its_result_afterwards(mesh):
    (handle,) = mesh.client.options(deadline=5).submit_many(double, [{"n": 4}])
    mesh.run(60)
    assert handle.result() == 8


def test_a_detached_handle_can_be_polled_streamed_and_given_up(mesh):
    polled, streamed, unwanted = (mesh.client.submit_many(letters, [{}])[0] for _ in range(3))
    unwanted.give_up()
    assert list(streamed.parts()) == ["a", "b"]
    mesh.run_until(lambda: polled.state == "done")
    with pytest.raises(TaskFailed, match="no longer waits"):
        mesh.client.handle(unwanted.id).result()
