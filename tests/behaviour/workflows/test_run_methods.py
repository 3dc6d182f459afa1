"""The client's methods that read the steps of a run, fork it and erase it."""

import pytest

from mesh import Agent, Context, Refused
from tests.support.local_mesh.workflow_rig import do, local_mesh
from tests.support.web import help_desk

agent = Agent("long")


@agent.workflow
async def count(ctx: Context, steps: int) -> None:
    for number in range(steps):
        await ctx.step(do, str(number))


@pytest.fixture
def mesh():
    with local_mesh([agent, help_desk.agent], 3) as made:
        yield made


def finished(client, skill, **inputs):
    run = client.submit(skill, **inputs)
    run.result()
    return run.id


def test_steps_reads_all_pages_or_one_place(mesh, monkeypatch):
    monkeypatch.setattr("protocols.tasks.operations.step_details.BATCH_LIMIT", 3)
    run = finished(mesh.client, "count", steps=10)
    assert mesh.client.ask("steps", {"task": run})["next"]
    steps = mesh.client.steps(run)
    assert [step["place"] for step in steps] == [str(number + 1) for number in range(10)]
    assert mesh.client.steps(run, "7") == steps[6:7]
    assert not steps.all_masked
    with pytest.raises(Refused, match="no step at place"):
        mesh.client.steps(run, "11")


def test_steps_masks_sensitive_values(mesh):
    assert "hush" not in repr(mesh.client.steps(finished(mesh.client, "mint")))


def test_fork_repeats_a_payment_only_on_request_and_once_for_each_key(mesh):
    client = mesh.client
    run = finished(client, "settle")
    planned = client.fork(run, "2", dry_run=True)
    assert (planned["task"], len(planned["unrepeatable"])) == (None, 1)
    with pytest.raises(Refused, match="not repeatable"):
        client.fork(run, "2")
    forks = [client.fork(run, "2", repeat=True)["task"] for _ in range(2)]
    forks += [client.options(key="k").fork(run, "2", repeat=True)["task"] for _ in range(2)]
    assert (len(set(forks)), forks[2]) == (3, forks[3])
    client.handle(forks[0]).result()
    assert [step["inherited"] for step in client.steps(forks[0])] == [True, False]


def test_erase_waits_until_a_run_with_a_key_may_go(mesh):
    run = finished(mesh.client.options(key="order-7"), "count", steps=1)
    planned = mesh.client.erase(run, dry_run=True)
    assert (planned["erased"], planned["key"], planned["wait_s"] > 50) == (False, "order-7", True)
    assert mesh.client.erase(run)["erased"]
    with pytest.raises(Refused, match="no peer knows"):
        mesh.client.steps(run)


def test_erase_does_not_name_the_internal_key_of_a_fork(mesh):
    forked = mesh.client.fork(finished(mesh.client, "count", steps=2), "2")["task"]
    mesh.client.handle(forked).result()
    for told in (mesh.client.erase(forked, dry_run=True), mesh.client.erase(forked)):
        assert (told["key"], told["keys"]) == (None, 0)


@pytest.mark.parametrize(
    ("method", "arguments", "name"),
    [("steps", [None], "task"), ("fork", ["abcdefghij", 2], "place"), ("erase", [7], "task")],
)
def test_an_argument_of_the_wrong_type_is_named(mesh, method, arguments, name):
    with pytest.raises(TypeError, match=name):
        getattr(mesh.client, method)(*arguments)
