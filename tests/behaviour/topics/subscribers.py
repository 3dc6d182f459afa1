"""Publishes numbered events, and records what subscribers receive."""

from mesh import Agent, Context


def listening(name="billing", **options):
    agent, seen = Agent(name), []

    @agent.subscribe("orders", name=name, **options)
    @agent.skill(name=name, slots=16)
    async def listen(ctx: Context, n: int) -> None:
        seen.append((n, ctx.event))

    return agent, seen


def numbers(seen):
    return sorted(n for n, _ in seen)


def publish(mesh, each, key=""):
    return mesh.client.publish_many("orders", [{"n": n} for n in each], keys=[key] * len(each))


def drained(mesh, lag=0):
    mesh.run_until(lambda: {row["lag"] for row in mesh.client.topics("orders")} == {lag}, 300)
    return mesh.client.topics("orders")[0]


def stop(mesh, peer):
    mesh.kill(peer)
    mesh.run(10)


def dead_letters(mesh, count=1):
    for _ in range(120):
        mesh.run(1)
        if len(found := mesh.client.tasks("dead")) >= count:
            return found
    raise AssertionError(mesh.client.tasks())
