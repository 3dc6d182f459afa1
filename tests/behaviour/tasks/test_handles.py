"""Handles for tasks that another client submitted, and messages with idempotency keys."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest

from mesh import Agent, Context, NoRetry, Refused, TaskFailed
from mesh.runtime.local_server.tasks import outcomes
from mesh.testing import LocalMesh

agent = Agent("desk")


@dataclass
class Receipt:
    amount: int


@agent.workflow
async def pay(ctx: Context) -> Receipt:
    amount = await ctx.receive("amount")
    if amount < 0:
        raise NoRetry("a negative amount")
    return Receipt(amount)


@agent.workflow
async def order(ctx: Context) -> Receipt:
    return await ctx.call(pay)


@agent.skill
async def count(ctx: Context) -> AsyncIterator[int]:
    for number in range(3):
        await ctx.sleep(1)
        yield number


@agent.workflow
async def collect(ctx: Context) -> list[str]:
    texts = ctx.state or []
    text = await ctx.receive("text")
    if text == "end":
        return texts
    return ctx.go_on([*texts, text])


@pytest.fixture
def mesh():
    with LocalMesh(peers=3, agents=agent, seed=3) as mesh:
        yield mesh


@pytest.mark.parametrize("home", ["peer-1", "peer-2"])
def test_a_handle_has_the_outcome_that_the_submitter_has(mesh, home):
    submitted = mesh.client.submit(pay)
    other = mesh.connect(home)
    early = other.handle(submitted.id, pay)
    with pytest.raises(TimeoutError):
        early.result(5)
    mesh.client.send(submitted.id, "amount", 20)
    mesh.run_until(early)
    assert (early.id, early.state) == (submitted.id, "done")
    assert early.outcome() == submitted.outcome()
    assert other.handle(submitted.id).result() == {"amount": 20}


def test_a_handle_raises_the_failure_of_a_child(mesh):
    parent = mesh.client.submit(order)
    mesh.run(2)
    (child,) = [task["task"] for task in mesh.client.tasks() if task["parent"] == parent.id]
    handles = [mesh.connect(home).handle(child) for home in mesh.peers]
    mesh.client.send(child, "amount", -1)
    for handle in handles:
        with pytest.raises(TaskFailed, match="a negative amount"):
            handle.result(30)


def test_a_handle_streams_parts(mesh):
    task = mesh.client.submit(count).id
    assert list(mesh.connect("peer-2").handle(task).parts()) == [0, 1, 2]


def test_giving_up_a_handle_leaves_the_task_running_and_cancelling_stops_it(mesh):
    task = mesh.client.submit(pay).id
    other = mesh.connect("peer-2")
    other.handle(task).give_up()
    mesh.run(5)
    assert other.task(task)["state"] == "waiting"
    handle = other.handle(task)
    assert handle.cancel() == handle.outcome().state == "cancelled"


def test_a_handle_for_an_unknown_task_is_refused(mesh):
    with pytest.raises(Refused, match=r"UnknownTask.*may have expired"):
        mesh.client.handle("nosuchtask").result(1)
    for wrong in ("", "x" * 65, None):
        with pytest.raises((TypeError, ValueError), match="task"):
            mesh.client.handle(wrong)


@pytest.mark.parametrize("home", ["peer-1", "peer-2"])
def test_handles_and_messages_follow_a_task_through_a_failover(mesh, home):
    task = mesh.client.submit(pay).id
    other = mesh.connect(home)
    before = other.handle(task, pay)
    mesh.run(2)
    mesh.kill("peer-1")
    during = mesh.connect("peer-3").handle(task, pay)
    other.send(task, "amount", 20)
    assert before.result(60) == during.result(60) == Receipt(20)


def test_a_handle_follows_a_task_that_leaves_its_home(mesh):
    task = mesh.client.submit(pay).id
    handle = mesh.client.handle(task, pay)
    mesh.run(2)
    mesh.partition(["peer-1"], ["peer-2", "peer-3"])
    mesh.run(15)
    mesh.connect("peer-2").send(task, "amount", 20)
    mesh.heal()
    assert handle.result(60) == Receipt(20)


def test_a_handle_waits_while_the_whole_mesh_restarts(mesh):
    task = mesh.connect("peer-3").submit(pay).id
    handle = mesh.client.handle(task, pay)
    mesh.run(2)
    for peer in mesh.peers:
        mesh.kill(peer)
    mesh.restart("peer-1")
    mesh.run(12)
    mesh.restart("peer-2")
    mesh.restart("peer-3")
    mesh.run(10)
    mesh.client.send(task, "amount", 20)
    assert handle.result(60) == Receipt(20)


def test_only_so_many_handles_wait_at_one_peer(mesh, monkeypatch):
    monkeypatch.setattr(outcomes, "WAITERS_LIMIT", 1)
    task = mesh.client.submit(pay).id
    first, second = mesh.client.handle(task), mesh.client.handle(task)
    assert second.outcome().error.kind == "Busy"
    first.cancel()
    assert first.outcome().state == mesh.client.handle(task).outcome().state == "cancelled"


@pytest.mark.parametrize("key", ["m-1", "k" * 256], ids=["short", "long"])
def test_a_message_with_a_key_is_delivered_once_per_task(mesh, key):
    first, second = mesh.client.submit(collect), mesh.client.submit(collect)

    def send_everywhere(*homes):
        for home in homes:
            for task in (first, second):
                mesh.connect(home).options(key=key).send(task.id, "text", "once")
        mesh.run(2)

    send_everywhere("peer-1", "peer-2")
    send_everywhere("peer-3")  # the workflows have continued as new by now
    mesh.kill("peer-1")
    send_everywhere("peer-2", "peer-3")
    mesh.client.options(key=f"{key[:-1]}2").send(first.id, "text", "other key")
    for text in ("no key", "no key", "end"):
        mesh.client.send(first.id, "text", text)
    mesh.client.send(second.id, "text", "end")
    assert first.result() == ["once", "other key", "no key", "no key"]
    assert second.result() == ["once"]


def test_a_message_key_that_is_too_long_is_refused(mesh):
    with pytest.raises(Refused, match="at most 256 characters"):
        mesh.client.options(key="k" * 257).send("sometask", "text", "hello")
