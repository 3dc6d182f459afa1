"""Every batch has a payer, and every part of a join an author."""

import asyncio

import pytest

from mesh import Agent, Bid, Context, Parts
from mesh.agent import current_context
from mesh.testing import LocalMesh
from tests.support.local_mesh.tables import table_of_rules
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import deploy


def mailer(most=100, **terms):
    """Orders add to one counter, whose batch costs ten cents an item and takes ten seconds."""
    agent, sent = Agent("mailer"), []

    @agent.on("orders/", strict=True)
    async def note(ctx: Context) -> None:
        await ctx.board.increment("unsent/all")

    async def send(items: int) -> None:
        ctx = current_context()
        await asyncio.sleep(10)
        async with ctx.reserve(usd=0.1 * items):
            sent.append((items, ctx.caused_by))
            ctx.spend(usd=0.1 * items)

    @agent.on("unsent/", above=2, within=60, strict=True, **terms)
    async def flush(ctx: Context, key: str, value: int) -> None:
        await ctx.step(send, min(value, most))
        await ctx.board.increment(key, -min(value, most))

    return agent, sent


def customer(mesh, name, usd=5):
    made = mesh.client.tokens.create(
        name, board_write=["orders/"], budget=usd and {"usd": usd}, skills="*"
    )
    return mesh.connect(token=made.token).board


def warnings_of(mesh, skill):
    tasks = (mesh.client.task(it["task"]) for it in mesh.client.tasks(skill=skill))
    return [text for task in tasks for text in task["warnings"]]


def usd_of(mesh, name):
    return mesh.client.budget(name)["spent"]["usd"]


def test_a_timed_batch_is_charged_to_its_token_and_joins_no_chain():
    agent, sent = mailer()
    with LocalMesh(peers=3, agents=agent, seed=1, dead_letters=["flush"]) as mesh:
        board = customer(mesh, "ada", usd=0.15)
        chain = board.post({"orders/1": "tea"})
        assert chain.wait(timeout=30).state == "done"
        mesh.kill(leader := "peer-3")
        mesh.restart(leader)
        mesh.run(120)
        assert (sent, usd_of(mesh, "ada")) == ([(1, "ada")], 0.1)
        assert (chain.status().tasks, warnings_of(mesh, "flush")) == (1, [])
        board.put("orders/2", "tea")
        mesh.run(120)
        (row,) = (it for it in mesh.client.reactions() if it["reaction"] == "flush")
        assert (len(sent), row["failed"]) == (1, 1)


@pytest.mark.parametrize("later", [1, 3], ids=["by time", "by size"])
def test_a_batchs_own_subtraction_does_not_make_its_payer_pay_for_the_next(later):
    agent, sent = mailer()
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        for board, count in (customer(mesh, "ada"), 3), (customer(mesh, "bob"), later):
            for number in range(count):
                board.put(f"orders/{mesh.now}-{number}", "tea")
                mesh.run(1)
        mesh.run(120)
        assert (sent, warnings_of(mesh, "flush")) == ([(3, "ada"), (later, "bob")], [])


def stalled(mesh):
    (row,) = (it for it in mesh.client.reactions() if it["reaction"] == "flush")
    return row["stalled"] or ""


def order(mesh, how, name, usd):
    if how == "token":
        customer(mesh, name, usd).put(f"orders/{name}", "tea")
    elif how == "principal":
        client = mesh.client.options(principal=name, budget=usd and {"usd": usd})
        client.board.put(f"orders/{name}", "tea")
    else:
        mesh.client.board.post({f"orders/{name}": "tea"}, budget=usd and {"usd": usd})
    mesh.run(1)


@table_of_rules
@pytest.mark.parametrize("names", [("ada", "bob"), ("ada", "bob", "cy")], ids=["time", "size"])
@pytest.mark.parametrize(
    ("usd", "terms"),
    [(None, {}), (5, {"budget": {"usd": 9}}), (5, {"principal": "house"})],
)
def test_a_batch_of_several_owners_is_its_reactions_own_cost(names, usd, terms, peers):
    agent, sent = mailer(**terms)
    with LocalMesh(peers=peers, agents=agent, seed=1) as mesh:
        for name in names:
            order(mesh, "token", name, usd)
        mesh.run(120)
        assert sent == [(len(names), "")]
        assert [usd_of(mesh, name) for name in names] == [0] * len(names)
        assert usd_of(mesh, "house") == pytest.approx(0.1 * len(names) * ("principal" in terms))


@pytest.mark.parametrize("terms", [{"budget": {"usd": 9}}, {"principal": "house"}])
@pytest.mark.parametrize("how", ["token", "principal", "post"])
def test_a_batch_of_several_owners_waits_for_a_payer_if_one_of_them_has_a_budget(how, terms):
    agent, sent = mailer()
    with TokenMesh(peers=3, agents=agent, seed=1) as mesh:
        for name, usd in ("ada", 5), ("bob", None), ("cy", None):
            order(mesh, how, name, usd)
        for peer in ("peer-2", "peer-3"):
            mesh.kill(peer)
            mesh.restart(peer)
            mesh.run(60)
        assert not sent
        assert "unsent/all has the items of several owners" in stalled(mesh)
        agent, sent = mailer(**terms)
        deploy(mesh, agent)
        mesh.run(120)
        assert (sent, stalled(mesh), usd_of(mesh, "ada")) == ([(3, "")], "", 0)


def test_the_items_that_a_batch_leaves_are_not_charged_to_the_next_writer():
    agent, sent = mailer(most=2, budget={"usd": 9})
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        ada = customer(mesh, "ada")
        for number in range(3):
            ada.put(f"orders/{number}", "tea")
            mesh.run(1)
        order(mesh, "token", "bob", 5)
        mesh.run(120)
        assert (sent, usd_of(mesh, "bob")) == ([(2, "ada"), (2, "")], 0)


def test_a_batch_that_has_not_begun_does_not_take_anothers_items_at_its_owners_cost():
    agent, sent = mailer(rate="1/h")
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        ada = customer(mesh, "ada")
        for number in range(6):  # The first three use up the rate, so the next task has to wait.
            ada.put(f"orders/again-{number}", "tea")
            mesh.run(15)
        order(mesh, "token", "bob", 5)
        mesh.run(4000)
        assert sent == [(3, "ada")]
        assert "several owners" in stalled(mesh)


def test_a_batch_that_is_cancelled_with_one_chain_is_sent_later():
    agent, sent = mailer()
    with LocalMesh(peers=3, agents=agent, seed=1) as mesh:
        for number in range(3):
            chain = mesh.client.board.post({f"orders/{number}": "tea"})
            mesh.run(1)
        chain.cancel()
        mesh.run(120)
        assert (sent, mesh.client.board.get("unsent/all")) == ([(3, "")], 0)
        assert sum("runs again" in text for text in warnings_of(mesh, "flush")) == 1


def joined(risk_s=0, within=300, writes=False, **terms):
    agent, seen = Agent("desk"), []

    @agent.on("photos/", strict=True, slots=1)
    async def screen(ctx: Context) -> None:
        await ctx.step(asyncio.sleep, risk_s)
        await ctx.contribute("risk", 0.1)

    @agent.on("photos/", parts=["damage", "risk"], within=within, strict=True, **terms)
    async def conclude(ctx: Context, key: str, parts: Parts) -> None:
        await ctx.step(seen.append, (dict(parts), parts.authors))
        if writes:
            await ctx.board.put(key, "paid")

    return agent, seen


def assessor(name, cost=1, fails_after=None):
    agent = Agent(name)

    @agent.on("photos/", fallback=True, strict=True)
    async def assess(ctx: Context) -> None:
        await ctx.contribute("damage", name)
        if fails_after is not None:
            await ctx.sleep(fails_after)
            raise ValueError("the estimate has failed its check")

    agent.quote("assess")(lambda: Bid(cost=cost))
    return agent


@pytest.mark.parametrize(("risk_s", "used"), [(60, "dear"), (0, "cheap")])
def test_a_part_yields_to_the_agent_that_its_task_falls_back_to_or_that_is_warned(risk_s, used):
    desk, seen = joined(risk_s)
    agents = [assessor("cheap", fails_after=5), assessor("dear", 9), desk]
    with LocalMesh(peers=3, agents=agents, seed=1) as mesh:
        mesh.client.board.post({"photos/1": "a dent"}).wait(timeout=500)
        assert seen == [({"damage": used, "risk": 0.1}, {"damage": "assess", "risk": "screen"})]
        assert any("had begun" in it for it in warnings_of(mesh, "assess")) == (used == "cheap")


def test_a_join_that_times_out_names_the_specialists_that_were_queued():
    desk, _ = joined(risk_s=100, within=20)
    with LocalMesh(peers=1, agents=[assessor("quick"), desk], seed=1) as mesh:
        mesh.client.board.post({f"photos/{n}": "a dent" for n in range(6)})
        mesh.run(40)
        told = warnings_of(mesh, "conclude")
        assert len(told) == 5, "one specialist had begun"
        assert all("still queued for its entry: screen;" in it for it in told)


@pytest.mark.parametrize(("terms", "loops"), [({}, False), ({"hops": 9}, True)])
def test_a_joins_own_write_starts_it_again_only_if_it_states_hops(terms, loops):
    desk, seen = joined(writes=True, **terms)
    with LocalMesh(peers=1, agents=[assessor("quick"), desk], seed=1) as mesh:
        report = mesh.client.board.post({"photos/1": "a dent"}).wait(timeout=500)
        assert (report.state, len(seen) > 1) == ("failed" if loops else "done", loops)
        before = len(seen)
        mesh.client.board.post({"photos/1": "another dent"}).wait(timeout=500)
        assert len(seen) == 2 * before


def test_a_join_that_misses_an_entry_is_not_told_to_keep_its_state():
    desk, _ = joined(risk_s=5, where={"$eq": "new"})

    @desk.on("photos/", where={"$eq": "new"}, strict=True)
    async def acknowledge(ctx: Context, key: str) -> None:
        await ctx.sleep(1)
        await ctx.board.put(key, "received")

    with LocalMesh(peers=1, agents=[assessor("quick"), desk], seed=1) as mesh:
        (miss,) = mesh.client.board.post({"photos/1": "new"}).wait(timeout=500).missed
        assert "let acknowledge select a state that conclude writes" in miss.why
