"""What a chain reports if it shares entries with other chains, or its entries have rivals."""

import pytest

from mesh import Agent, Context, NoRetry, TaskFailed
from mesh.testing import LocalMesh
from protocols.reactions import overflow, share
from tests.support.local_mesh.watchers import settled, watching

COLLECTED_S = 120
"""How long it takes until a tombstone is gone at every peer."""


def states(chains):
    return {chain.status().state for chain in chains}


@pytest.mark.parametrize("fate", ["done", "failed", "cancelled"])
def test_all_chains_of_a_log_wait_for_its_task_and_share_its_fate(monkeypatch, fate):
    for module in overflow, share:
        monkeypatch.setattr(module, "MERGED_LIMIT", 2)
    monkeypatch.setattr(overflow, "CLOSED_AT_ONCE", 2)
    agent, is_broken = Agent("digests"), [True] * (fate == "failed")

    @agent.on("lines/")
    async def collect(ctx: Context, key: str) -> None:
        await ctx.board.append("batch/log", key)

    @agent.on("batch/")
    async def digest(ctx: Context, value: list) -> None:
        if is_broken:
            raise NoRetry("broken")
        await ctx.sleep(20)
        await ctx.board.put("digests/latest", len(value))

    with LocalMesh(agents=agent, seed=1, dead_letters=["digest"]) as mesh:
        settled(mesh)
        mesh.client.pause(reaction="digest")
        chains = []
        for number in range(8):
            chains.append(mesh.client.board.post({f"lines/{number}": number}))
            mesh.run(0.5)
        assert states(chains) == {"running"}
        mesh.client.resume(reaction="digest")
        mesh.run(2)
        if fate == "failed":
            assert states(chains) == {"failed"}
            is_broken.clear()
            mesh.client.retry_reaction("digest")
        while fate == "cancelled" and len(chains) > 3:
            chains.pop().cancel()
        assert states(chains) == {"running"}
        mesh.kill("peer-2")
        assert all(chain.wait(timeout=100).is_complete for chain in chains)
        assert mesh.client.board.get("digests/latest") == 8


def test_additions_supersede_nothing_but_replacements_and_deletes_do():
    agent = Agent("claims")

    @agent.on("claims/")
    async def settle(ctx: Context, key: str) -> None:
        await ctx.board.increment("stats/count")
        await ctx.board.add("stats/kinds", "hail")
        await ctx.board.set("stats/by-claim", key, 1)

    with LocalMesh(agents=agent, seed=1) as mesh:
        board = mesh.client.board
        chains = [board.post({f"claims/{number}": 1}) for number in range(5)]
        settled(mesh)
        assert all(chain.wait().is_complete for chain in chains)
        board.set("stats/by-claim", "claims/0", 2)
        board.delete("stats/count")
        assert chains[0].wait().superseded == ["stats/by-claim", "stats/count"]
        assert chains[1].wait().superseded == ["stats/count"]
        board.unset("stats/by-claim", "claims/2")
        mesh.run(COLLECTED_S)
        is_listed = ["stats/by-claim" in chain.wait().superseded for chain in chains]
        assert is_listed == [True, False, True, False, False]


def test_what_a_chain_has_removed_itself_is_not_superseded():
    agent = Agent("jobs")

    @agent.on("jobs/")
    async def work(ctx: Context, key: str) -> None:
        await ctx.board.set("marks/busy", key, True)
        await ctx.board.delete("results/1")
        await ctx.board.put("results/1", 1)
        await ctx.board.unset("marks/busy", key)
        await ctx.board.delete(key)

    with LocalMesh(agents=agent, seed=1) as mesh:
        board = mesh.client.board
        chain = board.post({"jobs/1": 1})
        assert chain.wait().is_complete
        mesh.run(COLLECTED_S)
        assert chain.wait().is_complete
        board.delete("results/1")
        mesh.run(COLLECTED_S)
        board.set("marks/busy", "jobs/1", False)
        assert chain.wait().superseded == ["marks/busy", "results/1"]


def test_a_chain_is_complete_exactly_if_no_reaction_has_missed_its_entry():
    agent, seen = watching("receipt", where={"state": "new"}, rate="1/s")

    @agent.on("jobs/", where={"state": "new"})
    async def route(ctx: Context, key: str) -> None:
        await ctx.sleep(0.2)
        await ctx.board.put(key, {"state": "routed"})

    with LocalMesh(agents=agent, seed=1) as mesh:
        settled(mesh)
        chains = [mesh.client.board.post({f"jobs/{n}": {"state": "new"}}) for n in range(6)]
        reports = [chain.wait(timeout=60) for chain in chains]
    assert 0 < len(seen) < 6
    for number, report in enumerate(reports):
        missed = [] if str(number) in dict(seen) else [("receipt", f"jobs/{number}")]
        assert [(each.name, each.key) for each in report.missed] == missed
        assert (report.state, report.is_complete) == ("done", not missed)
        assert all("keep_state=True" in each.why for each in report.missed)


def test_a_failed_child_is_named_although_its_caller_has_gone_on():
    agent = Agent("claims")

    @agent.skill
    def price() -> int:
        raise NoRetry("no price")

    @agent.on("claims/")
    async def settle(ctx: Context) -> None:
        with pytest.raises(TaskFailed):
            await ctx.call(price)

    with LocalMesh(agents=agent, seed=1) as mesh:
        report = mesh.client.board.post({"claims/1": 1}).wait()
    assert (report.is_complete, report.failed) == (True, [])
    assert [each.name for each in report.failed_children] == ["price"]


def test_a_submitted_turn_that_was_interrupted_is_named():
    agent = Agent("chats")

    @agent.actor("chat", key="name").handler(busy="interrupt")
    async def reply(ctx: Context, name: str) -> None:
        await ctx.sleep(10)

    @agent.on("said/")
    async def forward(ctx: Context) -> None:
        await ctx.submit(reply, name="ada")

    with LocalMesh(agents=agent, seed=1) as mesh:
        first = mesh.client.board.post({"said/1": 1})
        mesh.run(5)
        second = mesh.client.board.post({"said/2": 1})
        reports = first.wait(), second.wait()
    assert [report.state for report in reports] == ["done", "done"]
    named = [[(it.name, it.kind) for it in report.failed_children] for report in reports]
    assert named == [[("reply", "Interrupted")], []]
