"""A handler begins on the present state of its entry, and sees what has led to that."""

import anyio
import pytest

from mesh import Agent, Bid, Context, Edits, NoRetry
from mesh.testing import LocalMesh
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.commands import Edit, WriteBoard
from protocols.blackboard.key_versions import KeyVersions
from protocols.blackboard.log.version_vectors import encode_vector
from protocols.blackboard.messages import Delta, Push
from protocols.blackboard.sync.catch_up import CatchUp
from protocols.reactions.late_reads import LateReads
from protocols.tasks.causes import Cause, Link
from protocols.tasks.state import missing_writes
from protocols.wire import encode
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import deploy, settled

WAITS = {
    "rate": {"rate": "10/min"},
    "slots": {"slots": 1},
    "concurrency": {"concurrency": 1},
    "chain budget": {"concurrency": 1},
    "quotes": {"slots": 1},
}


def shipper(wait):
    agent, seen = Agent("a"), []

    @agent.on("jobs/", where={"$gt": 0}, chain_budget={"usd": 1} if "budget" in wait else None)
    @agent.skill(**{"slots": 16, **WAITS[wait]})
    async def ship(ctx: Context, key: str, value: int) -> None:
        seen.append((key, value))
        await ctx.sleep(3)

    if wait == "quotes":

        @agent.quote("ship")
        async def quote(ctx: Context, value: int) -> Bid:
            await ctx.sleep(0.3)
            return Bid(cost=1)

    return agent, seen


@pytest.mark.parametrize("wait", WAITS)
def test_a_waiting_task_takes_an_edit_and_ends_at_a_withdrawal(wait):
    agent, seen = shipper(wait)
    with LocalMesh(agents={"peer-2": agent}) as mesh:
        board, keys = mesh.client.board, [f"jobs/{n}" for n in range(16)]
        board.put_many(dict.fromkeys(keys, 1))
        mesh.run(2)
        edited, misfit, cancelled, *deleted = [key for key in keys if (key, 1) not in seen]
        seen.clear()
        edits = Edits().put(edited, 2).put(misfit, 0.5).put(cancelled, 0)
        for key in deleted:
            edits.delete(key)
        board.write(edits)
        assert settled(mesh)["failed"] == 1
        assert {row["error"]["kind"] for row in mesh.client.tasks("cancelled")} == {"Superseded"}
        board.put(cancelled, 1)
        settled(mesh)
    assert seen == [(edited, 2), (cancelled, 1)]


@pytest.mark.parametrize("wait", WAITS)
def test_keys_that_change_all_the_time_are_still_handled(wait):
    agent, seen = shipper(wait)
    with LocalMesh(peers=1, agents=agent) as mesh:
        for n in range(1, 150):
            mesh.client.board.put_many({"jobs/a": n, "jobs/b": n, "jobs/c": n})
            before = len(seen)
            mesh.run(0.2)
            assert all(value >= n - 1 for _, value in seen[before:])  # One may be on its way.
    assert len({key for key, value in seen if value > 1}) == 3


@pytest.mark.parametrize("newer", [0, 2, None])
def test_a_worker_gives_back_what_its_leader_does_not_know_to_be_replaced(monkeypatch, newer):
    agent, seen = shipper("concurrency")
    compare, lags = LateReads.is_up_to_date, [True]
    monkeypatch.setattr(LateReads, "is_up_to_date", lambda *args: bool(lags) or compare(*args))
    with LocalMesh(agents=agent) as mesh:
        board = mesh.client.board
        for key in "ab":
            board.put(f"jobs/{key}", 1)
            mesh.run(1)
        board.delete("jobs/b") if newer is None else board.put("jobs/b", newer)
        mesh.run(10)
        lags.clear()
        assert settled(mesh)["failed"] == 0
    assert seen[1:] == ([("jobs/b", 2)] if newer else [])


def test_a_redrive_is_compared_again_but_its_own_writes_do_not_count():
    agent, seen, broken = Agent("a"), [], [True]

    @agent.on("jobs/", where={"$eq": "new"})
    async def work(ctx: Context, key: str) -> None:
        await ctx.board.put(key, "working")
        if broken:
            raise NoRetry("a bug")
        seen.append(key)

    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put_many({f"jobs/{key}": "new" for key in "abc"})
        settled(mesh)
        mesh.client.board.write(Edits().put("jobs/b", "cancelled").delete("jobs/c"))
        broken.clear()
        mesh.run(1)
        mesh.client.redrive(all=True)
        settled(mesh)
    assert seen == ["jobs/a"]


@pytest.mark.parametrize("way", ["entry", "topic", "child"])
def test_a_handler_sees_the_entries_that_led_to_it(way):
    splitter, reader, found = Agent("splitter"), Agent("reader"), []

    @splitter.on("docs/")
    async def split(ctx: Context, key: str) -> None:
        if way == "topic":
            await ctx.publish("parts", {"value": key})
        else:
            await ctx.board.put(f"{way}/{key}", key)

    @splitter.on("child/")
    async def delegate(ctx: Context, value: str) -> None:
        await ctx.call("analyse", value=value)

    @reader.on("entry/")
    @reader.subscribe("parts", name="parts")
    async def analyse(ctx: Context, value: str) -> None:
        found.append((await ctx.board.get(value), ctx.is_board_stale))

    with LocalMesh(agents={"peer-2": splitter, "peer-3": reader}, seed=1) as mesh:
        mesh.cut("peer-1", "peer-3")
        mesh.cut("peer-3", "peer-1")
        for number in range(15):
            mesh.client.board.put(f"docs/{number}", "text")
            mesh.run(0.1)
        mesh.run(10)
        mesh.heal()
        mesh.run(10)
    assert found == [("text", False)] * 15


@pytest.mark.parametrize("seconds", [0, 20])
def test_a_large_key_is_not_read_for_every_change(monkeypatch, seconds):
    agent, lengths, reads, version = Agent("a"), [], [], KeyVersions.version

    @agent.on("rooms/")
    async def count(ctx: Context, value: list[int]) -> None:
        lengths.append(len(value))
        await ctx.sleep(seconds)

    with LocalMesh(peers=1, agents=agent) as mesh:
        edits = Edits()
        for number in range(2000):
            edits.append("rooms/1", number)
        mesh.client.board.write(edits)
        mesh.run(1)
        monkeypatch.setattr(KeyVersions, "version", lambda *args: reads.append(1) or version(*args))
        for number in range(40):
            mesh.client.board.append("rooms/1", number)
            mesh.run(0.005)
        assert len(reads) <= (0 if seconds else 15)
        settled(mesh)
    assert lengths[-1] == 2040


@pytest.mark.parametrize("lag", [2, 8])
def test_a_task_waits_for_what_its_predecessor_wrote(monkeypatch, lag):
    seen, receive, missing = [], Blackboard.receive, []

    def specialist(number):
        agent = Agent(f"a{number}")

        @agent.on("jobs/")
        async def ship(ctx: Context, value: int) -> None:
            seen.append((await ctx.board.get("shipments/a"), ctx.is_board_stale))
            await ctx.board.put("shipments/a", value)

        agent.quote("ship")(lambda value: Bid(cost=1) if value == number else None)
        return agent

    def lagging(self, link, author, message, now):
        is_lost = self in missing and isinstance(message, Push | Delta)
        return () if is_lost else receive(self, link, author, message, now)

    monkeypatch.setattr(Blackboard, "receive", lagging)
    with TokenMesh(agents={"peer-1": specialist(1), "peer-3": specialist(2)}) as mesh:
        missing.append(mesh.world.peers[2].core.board)
        for value, seconds in (1, 2), (2, lag):
            mesh.connect("peer-3").board.put("jobs/a", value)
            mesh.run(seconds)
        missing.clear()
        settled(mesh)
    assert seen == [(None, False), (1, False)]


@pytest.mark.parametrize(("arrives", "wanted"), [(True, (True, False)), (False, (None, True))])
def test_a_retry_waits_for_what_a_lost_attempt_wrote_until_a_redrive(monkeypatch, arrives, wanted):
    agent, seen, receive, missing, awaited = Agent("a"), [], Blackboard.receive, [], []

    @agent.on("jobs/")
    async def ship(ctx: Context) -> None:
        await ctx.board.put("receipts/a", True)
        await ctx.step(pack, ctx)
        await ctx.board.put("parcels/a", True)

    @agent.on("parcels/")
    async def send(ctx: Context) -> None:
        seen.append((await ctx.board.get("receipts/a"), ctx.is_board_stale))

    async def pack(ctx: Context) -> None:
        if ctx.attempt == 1:
            await anyio.sleep_forever()
        seen.append((await ctx.board.get("receipts/a"), ctx.is_board_stale))

    def lagging(self, link, author, message, now):
        is_lost = (
            self in missing and isinstance(message, Push | Delta) and not (arrives and awaited)
        )
        return () if is_lost else receive(self, link, author, message, now)

    wait_for = CatchUp.wait_for
    monkeypatch.setattr(missing_writes, "PATIENCE_NS", 1)
    monkeypatch.setattr(CatchUp, "wait_for", lambda *args: awaited.append(1) or wait_for(*args))
    monkeypatch.setattr(Blackboard, "receive", lagging)
    with TokenMesh(agents={"peer-1": agent}) as mesh:
        missing.append(mesh.world.peers[2].core.board)
        mesh.connect("peer-3").board.put("jobs/a", 1)
        mesh.run(3)
        awaited.clear()
        mesh.kill("peer-1")
        deploy(mesh, agent, "peer-3")
        mesh.run(60)
        if not arrives:
            assert not seen
            mesh.client.retry_reaction("ship")
            mesh.run(20)
        missing.clear()
    assert seen == [wanted, wanted], "the retry, and then the hop that it starts"


def test_a_lost_write_that_led_to_a_task_does_not_keep_it_stale_for_ever(monkeypatch):
    monkeypatch.setattr(missing_writes, "PATIENCE_NS", 1)
    agent, stale = Agent("a"), []

    @agent.on("jobs/")
    def ship(ctx: Context) -> None:
        stale.append(ctx.is_board_stale)
        if ctx.is_board_stale:
            raise NoRetry("some writes are missing")

    lost = encode_vector({(bytes(32), 1): 1})
    cause = encode(Cause(bytes(16), 1, "run", "", (Link("entry", "a/b", "r"),), seen=lost))
    with TokenMesh(peers=1, agents=agent) as mesh:
        mesh.world.peers[0].submit(WriteBoard(0, (Edit("jobs/a", "put", encode(1)),), cause=cause))
        for seconds in 0, 600:
            settled(mesh)
            mesh.run(seconds)
            mesh.client.board.put("other", 1)  # An idle blackboard does not look at the time.
            mesh.client.retry_reaction("ship")
        settled(mesh)
    assert stale == [True, False]
