"""Publishing and subscribing with real handlers, in virtual time."""

from collections import defaultdict

import pytest

from mesh import Agent, Context, NoRetry, Refused
from mesh.testing import LocalMesh
from tests.behaviour.topics.subscribers import drained, listening, numbers, publish


def test_each_subscription_gets_each_id_once_with_the_fields_that_it_takes():
    (billing, billed), (survey, asked) = listening(), listening("survey")
    with LocalMesh(agents=[billing, survey]) as mesh:
        first = mesh.client.publish("orders", {"n": 7, "card": "4111"}, key=42, id="a")
        again = mesh.connect("peer-2").publish("orders", {"card": "4111", "n": 7}, key="42", id="a")
        assert first == again == {"topic": "orders", "id": "a", "offset": 0}
        assert drained(mesh)["done"] == 1
        tasks = mesh.client.tasks(tags={"event": "a"})
        assert sorted(task["skill"] for task in tasks) == ["billing@1", "survey@1"]
        assert not mesh.client.tasks(text="card")
    assert numbers(billed) == numbers(asked) == [7]
    event = billed[0][1]
    assert (event.subscription, event.id, event.key, event.missed) == ("billing", "a", "42", None)


def test_a_slow_key_with_a_long_queue_blocks_no_other():
    agent, seen = Agent("a"), []

    @agent.subscribe("orders", name="billing")
    async def bill(ctx: Context, n: int) -> None:
        if n == 0:
            await ctx.ask("Go on?")
        seen.append(n)

    with LocalMesh(peers=1, agents=agent) as mesh:
        publish(mesh, range(300), "slow")
        publish(mesh, [1000, 1001], "quick")
        assert drained(mesh, 300)["in_flight"] == 1
        assert seen == [1000, 1001]
        mesh.answer(mesh.questions()[0]["id"], "yes")
        drained(mesh)
    assert seen[2:] == list(range(300))


def test_a_failure_or_a_misfit_is_a_dead_letter_and_its_key_goes_on():
    agent, seen, broken = Agent("a"), [], {1, 2}

    @agent.subscribe("orders", name="billing")
    def bill(n: int) -> None:
        seen.append(n)
        if n in broken:
            raise NoRetry("declined") if n == 2 else OSError("the bank is down")

    with LocalMesh(agents=agent) as mesh:
        publish(mesh, [1, 2, "three", 4], "k")
        assert drained(mesh)["failed"] == 3
        assert seen == [1, 1, 1, 2, 4]
        broken.clear()
        assert len(mesh.client.redrive(all=True)["redriven"]) == 3
        mesh.run(5)
        assert sorted(seen[5:]) == [1, 2]
        (dead,) = mesh.client.tasks("dead")
        assert "does not fit bill" in dead["error"]["message"]
        assert drained(mesh)["in_flight"] == 0


def ledger():
    agent = Agent("ledger")
    account = agent.actor("account", key="customer")

    @agent.subscribe("orders", name="ledger")
    @account.handler(busy="reject")
    async def book(ctx: Context, customer: str, n: int) -> None:
        await ctx.memory.append("booked", n)

    @account.query
    async def booked(ctx: Context, customer: str) -> list[int]:
        return await ctx.memory.read("booked")

    return agent


def test_an_actor_gets_its_events_in_order_and_misfits_are_dead_letters():
    events = [{"customer": "ada", "n": n, "more": "x" * 600} for n in (1, 2, "three", 4)]
    with LocalMesh(agents=ledger()) as mesh:
        mesh.client.publish_many("orders", [{"n": 0}, {"customer": "", "n": 0}, *events])
        assert drained(mesh)["failed"] == 3
        assert mesh.client.call("booked", customer="ada") == [1, 2, 4]
        assert len(mesh.client.tasks("dead")) == 3


def test_under_faults_each_event_is_published_once_and_handled_in_order():
    agent, seen = ledger(), defaultdict(dict)

    @agent.subscribe("orders", name="audit")
    async def audit(ctx: Context, customer: str, n: int) -> None:
        seen[customer][ctx.task] = n
        await ctx.sleep(0.3)

    @agent.workflow
    async def shop(ctx: Context, customer: str) -> None:
        for n in range(12):
            await ctx.publish("orders", {"customer": customer, "n": n}, key=customer)
            await ctx.sleep(n % 2)

    with LocalMesh(agents=agent) as mesh:
        runs = [mesh.client.submit(shop, customer=each) for each in "ab"]
        mesh.delay(0.002, 0.02)
        mesh.duplication(0.05)
        mesh.loss(0.02)
        for n in range(12):
            peer = mesh.peers[n // 4]
            if n % 4 == 0:
                mesh.kill(peer)
            mesh.client.publish("orders", {"customer": "c", "n": n}, key="c")
            mesh.restart(peer)
            mesh.run(0.7)
        mesh.heal()
        for run in runs:
            run.result()
        assert drained(mesh)["published"] == 36
        for customer in "abc":
            assert mesh.client.call("booked", customer=customer) == list(range(12))
            assert list(seen[customer].values()) == list(range(12))


def test_a_batch_with_a_reused_id_is_refused_whole():
    with LocalMesh(peers=1, agents=listening()[0]) as mesh:
        mesh.client.publish("orders", {"n": 1}, id="a")
        for data, key in (({"n": 2}, ""), ({"n": 1}, "other")):
            with pytest.raises(Refused, match="KeyConflict"):
                mesh.client.publish_many("orders", [{"n": 3}, data], keys=["", key], ids="ba")
        told = mesh.client.publish_many("orders", [{"n": 4}, {"n": 1}, {"n": 4}], ids="bab")
        assert [each["offset"] for each in told] == [1, 0, 1]
        assert drained(mesh)["done"] == 2


@pytest.mark.parametrize(("seconds", "is_down"), [(0.9, True), (1000, False)])
def test_a_test_may_end_while_events_wait(seconds, is_down):
    agent, seen = Agent("a"), []

    @agent.subscribe("orders", name="billing")
    async def bill(ctx: Context, n: int) -> None:
        await ctx.sleep(seconds)
        seen.append(n)

    with LocalMesh(agents={"peer-3": agent}) as mesh:
        if is_down:
            mesh.kill("peer-3")
            mesh.run(10)
        publish(mesh, range(20), "k")
    assert seen == (list(range(20)) if seconds < 1 else [])
