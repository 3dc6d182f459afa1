"""With keep_state=True, only an edit withdraws a state that a reaction has selected."""

import asyncio

import pytest

from mesh import Agent, Context, NoRetry
from mesh.testing import LocalMesh
from protocols.reactions import kept_states
from protocols.reactions.known import KnownReactions
from protocols.reactions.share import Share
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import deploy, settled, watching

NEW = {"state": "new"}
WAITS = {"rate": {"rate": "1/s"}, "slot": {"slots": 1}, "pause": {}}


def mover(**moves):
    """Returns an agent that moves entries from each state to another, or deletes them."""
    agent = Agent("mover")

    def declare(before, after):
        @agent.on("jobs/", name=f"leave_{before}", where={"state": before})
        async def move(ctx: Context, key: str) -> None:
            await (ctx.board.put(key, {"state": after}) if after else ctx.board.delete(key))

    for states in moves.items():
        declare(*states)
    return agent


def row_of(mesh, name):
    return next(row for row in mesh.client.reactions() if row["reaction"] == name)


@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("after", ["checked", None])
def test_every_entry_of_a_burst_is_handled(wait, after):
    mail, seen = watching("mail", where=NEW, keep_state=True, **WAITS[wait])
    with LocalMesh(agents=[mover(new=after), mail], seed=1, takes={"mail": 8}) as mesh:
        settled(mesh)
        if wait == "pause":
            mesh.client.pause(reaction="mail")
        chain = mesh.client.board.post({f"jobs/{number}": NEW for number in range(12)})
        mesh.run(2)
        assert chain.status().state == "running"
        if wait == "pause":
            mesh.kill("peer-2")
            mesh.run(30)
            mesh.client.resume(reaction="mail")
        report = chain.wait(timeout=200)
        assert (report.state, report.missed, row_of(mesh, "mail")["missed"]) == ("done", [], 0)
    assert sorted(seen) == sorted((str(number), NEW) for number in range(12))


@pytest.mark.parametrize("wait", WAITS)
def test_an_edit_withdraws_the_state_even_if_that_is_written_back_too(wait):
    mail, seen = watching("mail", where=NEW, keep_state=True, **WAITS[wait])
    agents = [mover(new="checked", cancelled="refunded"), mail]
    with LocalMesh(agents=agents, seed=1, takes={"mail": 5}) as mesh:
        settled(mesh)
        if wait == "pause":
            mesh.client.pause(reaction="mail")
        for state in "new", "cancelled":
            mesh.client.board.put_many({f"jobs/{n}": {"state": state} for n in range(12)})
            mesh.run(1)
        if wait == "pause":
            mesh.client.resume(reaction="mail")
        settled(mesh)
        assert row_of(mesh, "mail")["missed"] == 0
    assert len(seen) <= (0 if wait == "pause" else 3)


@pytest.mark.parametrize(("room", "states"), [(64, ["new", "checked"]), (1, ["new"])])
def test_a_reaction_without_a_host_gets_its_states_in_order_or_reports_them(
    monkeypatch, room, states
):
    monkeypatch.setattr(kept_states, "KEPT_LIMIT", room)
    audit, seen = watching("audit", where={"state": {"$ne": "shipped"}}, keep_state=True)
    desk = mover(new="checked", checked="shipped")
    with TokenMesh(agents={"peer-1": desk, "peer-3": audit}, seed=1) as mesh:
        settled(mesh)
        deploy(mesh, desk, "peer-3")
        mesh.run(5)
        mesh.client.board.put("jobs/1", NEW)
        mesh.run(5)
        deploy(mesh, audit, "peer-3")
        settled(mesh)
        assert row_of(mesh, "audit")["missed"] == 2 - len(states)
    assert [value["state"] for _, value in seen] == states


@pytest.mark.parametrize("keeps", [True, False])
@pytest.mark.parametrize("ttl", [0.001, 2])
def test_an_entry_that_expires_before_its_turn_is_handled_or_counted(keeps, ttl):
    mail, seen = watching("mail", keep_state=keeps, rate="1/s")
    with LocalMesh(agents=mail, seed=1) as mesh:
        settled(mesh)
        mesh.delay(0.005)
        for number in range(8):
            mesh.client.board.put(f"jobs/{number}", NEW, ttl=ttl)
        mesh.run(80)
        row = settled(mesh)
    assert row["expired"] == 8 - len(seen)
    assert (len(seen) == 8) == keeps == (row["last_expired"] is None)


def test_a_failed_state_is_retried_and_its_write_back_yields():
    agent, is_up, yielded = mover(new="checked"), [], []

    @agent.on("jobs/", where=NEW, keep_state=True)
    async def mail(ctx: Context, key: str) -> None:
        if not is_up:
            raise NoRetry("the mail server is down")
        yielded.append((await ctx.board.put(key, {"state": "mailed"})).yielded)

    with LocalMesh(agents=agent, seed=1, dead_letters=["mail"]) as mesh:
        mesh.client.board.put("jobs/1", NEW)
        settled(mesh)
        assert row_of(mesh, "mail")["failed_entries"] == 1
        is_up.append(True)
        mesh.client.retry_reaction("mail")
        settled(mesh)
        assert row_of(mesh, "mail")["failed_entries"] == 0
        assert (yielded, mesh.client.board.get("jobs/1")) == ([True], {"state": "checked"})


@pytest.mark.parametrize("keeps", [True, False])
@pytest.mark.parametrize("leads", [True, False])
def test_a_leader_that_is_too_busy_to_look_overlooks_no_state(monkeypatch, keeps, leads):
    mail, seen = watching("mail", where=NEW, keep_state=keeps)
    next_key = Share.next_key

    def unless_mail(share, is_scan_first):
        key = next_key(share, is_scan_first)
        return None if share.origin == "mail" else key

    with LocalMesh(agents=[mover(new="checked"), mail], seed=1) as mesh:
        settled(mesh)
        mesh.client.pause(reaction="mail")
        with monkeypatch.context() as patch:
            patch.setattr(Share, "next_key", unless_mail)
            if not leads:
                patch.setattr(KnownReactions, "observers_of", lambda *_: None)
            mesh.client.board.put_many({f"jobs/{number}": NEW for number in range(6)})
            mesh.run(3)
        mesh.client.resume(reaction="mail")
        settled(mesh)
        assert (len(seen), row_of(mesh, "mail")["missed"]) == ((6, 0) if keeps else (0, 6))


def test_a_level_has_no_state_to_keep():
    with pytest.raises(ValueError, match="above= samples a level"):
        watching(above=3, keep_state=True)


@pytest.mark.parametrize("is_queued", [False, True])
def test_a_chain_is_incomplete_if_an_edit_withdraws_its_kept_state_after_a_delete(is_queued):
    agent, audited = Agent("shop"), []

    @agent.on("orders/")
    async def ship(ctx: Context, key: str) -> None:
        await ctx.sleep(1)
        await ctx.board.delete(key)

    @agent.on("orders/", keep_state=True, concurrency=1)
    async def audit(ctx: Context, value: str) -> None:
        await ctx.step(audited.append, value)
        await ctx.step(asyncio.sleep, 30)

    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        board = mesh.client.board
        board.put("orders/other" if is_queued else "orders/1", "first")
        mesh.run(5)
        second = board.post({"orders/1": "second"})
        mesh.run(5)
        third = board.post({"orders/1": "third"})
        mesh.run(300)
        assert audited == ["first", "third"]
        assert [(it.name, it.key) for it in second.status().missed] == [("audit", "orders/1")]
        assert (second.status().is_complete, third.status().is_complete) == (False, True)
