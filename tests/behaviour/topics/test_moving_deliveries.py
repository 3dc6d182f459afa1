"""A delivery that has begun can be moved to a version that takes other fields of its event."""

from mesh import Agent, Context
from mesh.testing import LocalMesh
from tests.behaviour.topics.subscribers import stop


def test_a_stranded_delivery_is_named_and_gets_the_new_fields_when_it_is_moved():
    old, new = Agent("old"), Agent("new")

    @old.subscribe("orders", name="billing")
    @old.workflow(name="bill")
    async def before(ctx: Context, n: int) -> None:
        await ctx.sleep(10)

    @new.subscribe("orders", name="billing", version="2")
    async def bill(ctx: Context, currency: str) -> str:
        await ctx.sleep(10)
        return currency

    with LocalMesh(agents={"peer-2": old, "peer-3": new}) as mesh:
        stop(mesh, "peer-3")
        mesh.client.publish_many("orders", [{"n": 0, "currency": "EUR"}, {"n": 1}], keys="ab")
        mesh.run(3)
        assert not mesh.client.topics()[0]["stalled"]
        mesh.restart("peer-3")
        stop(mesh, "peer-2")
        mesh.run(10)
        assert "bill@1, which no live peer hosts" in mesh.client.topics()[0]["stalled"]
        told = mesh.connect("peer-3").move("bill", "2")
        assert [mesh.client.handle(each).result() for each in told["moved"]] == ["EUR"]
        (misfit,) = told["refused"]
        assert "give new inputs a default" in misfit["reason"]
        assert misfit["task"] in mesh.client.topics()[0]["stalled"]


def test_queued_deliveries_move_when_the_old_version_goes_after_the_new_one_came():
    old, new = Agent("old"), Agent("new")

    @old.subscribe("orders", name="billing")
    @old.skill(name="bill", slots=1)
    async def before(ctx: Context) -> None:
        await ctx.sleep(1000)

    @new.subscribe("orders", name="billing", version="2")
    async def bill() -> None:
        pass

    with LocalMesh(agents={"peer-2": old, "peer-3": new}, peers=5, seed=4293372918) as mesh:
        stop(mesh, "peer-3")
        mesh.client.publish_many("orders", [{}] * 6)
        mesh.restart("peer-3")
        mesh.run(3)
        stop(mesh, "peer-2")
        mesh.run_until(lambda: not mesh.client.topics()[0]["lag"], 30)
