"""Entries whose latest state has failed stay counted, and can be handled again."""

from typing import Any

import pytest

from mesh import Agent, Context, NoRetry, Refused
from protocols.blackboard.key_versions import KeyVersions
from protocols.reactions import requests
from protocols.reactions.share import Share
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import restart_all, settled


class Desk:
    def __init__(self, **options):
        self.agent, self.is_down, self.begun, self.done = Agent("a"), True, [], []

        def begin(key: str) -> None:
            self.begun.append(key)

        @self.agent.on("jobs/", **options)
        async def bill(ctx: Context, key: str, value: Any) -> None:
            await ctx.step(begin, key)
            if self.is_down:
                raise NoRetry("down")
            self.done.append((key, value))


def test_failed_entries_outlast_their_dead_letters_and_their_leaders(monkeypatch):
    monkeypatch.setattr(requests, "FAILED_PAGE", 2)
    desk, entries = Desk(retention="60s"), {f"jobs/{n}": n for n in range(30)}
    with TokenMesh(agents=desk.agent) as mesh:
        mesh.client.board.put_many(entries)
        settled(mesh)
        mesh.kill("peer-3")
        mesh.run(130)
        assert mesh.client.tasks("dead") == []
        listed = mesh.client.retry_reaction("bill", dry_run=True)
        assert {row["key"]: row["task"] for row in listed} == dict.fromkeys(entries)
        mesh.restart("peer-3")
        mesh.run(10)
        assert settled(mesh)["failed"] == settled(mesh)["failed_entries"] == 30
        desk.is_down = False
        mesh.client.pause(reaction="bill")
        assert len(mesh.client.retry_reaction("bill")) == 30
        mesh.kill("peer-2")
        settled(mesh, pending=30)
        mesh.client.resume(reaction="bill")
        assert (settled(mesh)["failed"], mesh.client.retry_reaction("bill")) == (0, [])
    assert sorted(desk.done) == sorted(entries.items())


def test_only_the_latest_state_counts_and_a_dead_letter_keeps_its_steps():
    desk = Desk(where={"$gt": 0})
    with TokenMesh(peers=1, agents=desk.agent) as mesh:
        mesh.client.board.put_many({f"jobs/{key}": 1 for key in "abcd"})
        assert settled(mesh)["failed_entries"] == 4
        mesh.client.retry_reaction("bill")
        assert settled(mesh)["failed_entries"] == 4
        desk.is_down = False
        mesh.client.board.put_many({"jobs/b": 2, "jobs/c": 0})
        mesh.client.board.delete("jobs/d")
        assert settled(mesh)["failed_entries"] == 1
        mesh.client.retry_reaction("bill")
        assert settled(mesh)["failed_entries"] == 0
        with pytest.raises(Refused, match="UnknownReaction"):
            mesh.client.retry_reaction("other")
    assert (desk.done, desk.begun.count("jobs/a")) == ([("jobs/b", 2), ("jobs/a", 1)], 1)


def test_a_failed_delete_is_handled_after_its_tombstone_and_dead_letter_are_gone():
    desk = Desk(deletes=True, retention="60s")
    with TokenMesh(peers=1, agents=desk.agent) as mesh:
        mesh.client.board.put("jobs/a", 1)
        settled(mesh)
        mesh.client.board.delete("jobs/a")
        mesh.run_until(lambda: mesh.world.peers[0].core.board.replica.state("jobs/a") is None, 600)
        mesh.run(130)
        desk.is_down = False
        assert [row["task"] for row in mesh.client.retry_reaction("bill")] == [None]
        settled(mesh)
    assert desk.done == [("jobs/a", None)]


@pytest.mark.parametrize("verb", ["increment", "deposit"])
def test_a_failed_alarm_fires_once_at_the_next_rise_and_not_at_a_failover(verb):
    desk, keys = Desk(above=3), [f"jobs/{n}" for n in range(8)]
    options = {"half_life": 3600} if verb == "deposit" else {}
    with TokenMesh(agents=desk.agent) as mesh:

        def rise():
            for key in keys:
                getattr(mesh.client.board, verb)(key, 5, **options)
            return settled(mesh)["failed_entries"]

        assert rise() == 8
        desk.is_down = False
        mesh.kill("peer-3")
        assert (settled(mesh)["failed_entries"], desk.done) == (8, [])
        assert rise() == rise() == 0
    assert sorted((key, round(level)) for key, level in desk.done) == [(key, 10) for key in keys]


def test_failed_entries_that_were_stored_without_their_list_are_found_at_the_start(monkeypatch):
    with TokenMesh(peers=1, agents=Desk().agent) as mesh:
        with monkeypatch.context() as earlier:  # Mesh version 9 stored only their number.
            earlier.setattr(Share, "set_failed", lambda *_: False)
            mesh.client.board.put("jobs/a", 1)
            assert (settled(mesh)["failed"], settled(mesh)["failed_entries"]) == (1, 0)
        restart_all(mesh)
        assert settled(mesh)["failed_entries"] == 1


def claiming(claim, **options):
    """Returns an agent whose runs change their entry, and then fail until a list is emptied."""
    agent, faults = Agent("a"), ["down"]

    @agent.on("jobs/", where={"$eq": "new"}, **options)
    async def bill(ctx: Context, key: str) -> None:
        await (ctx.board.put(key, claim) if claim else ctx.board.delete(key))
        if faults:
            raise NoRetry(*faults)
        await ctx.board.put(key, "done")

    return agent, faults


def test_an_entry_that_its_failing_run_has_rewritten_counts_until_others_change_it():
    agent, faults = claiming("processing")
    with TokenMesh(agents=agent) as mesh:
        mesh.client.board.put_many({f"jobs/{key}": "new" for key in "abc"})
        assert settled(mesh)["failed_entries"] == 3
        tasks = {it["key"]: it["task"] for it in mesh.client.retry_reaction("bill", dry_run=True)}
        faults.clear()
        mesh.client.board.put("jobs/b", "cancelled")
        mesh.client.fork(tasks["jobs/c"], "1", repeat=True)
        settled(mesh)
        assert [row["key"] for row in mesh.client.retry_reaction("bill")] == ["jobs/a"]
        assert settled(mesh)["failed_entries"] == 0
        assert [it.value for it in mesh.client.board.ls("jobs/")] == ["done", "cancelled", "done"]


def test_the_checker_accepts_no_withdrawal_by_a_runs_own_write(monkeypatch):
    def retry():
        with TokenMesh(peers=1, agents=claiming("processing")[0]) as mesh:
            mesh.client.board.put("jobs/a", "new")
            settled(mesh)
            monkeypatch.setattr(KeyVersions, "has_changed", lambda *_: True)
            mesh.client.retry_reaction("bill")
            settled(mesh)

    with pytest.raises(AssertionError, match="redriven-goes-on"):
        retry()


def working(fails=False):
    agent = Agent("desk")

    @agent.on("jobs/", where={"state": "new", "total": {"$gt": 0}})
    async def bill(ctx: Context, key: str, value: dict) -> None:
        await ctx.board.put(key, value | {"state": "working"})
        await ctx.sleep(3)
        if fails:
            raise NoRetry("no card")
        await ctx.board.put(key, value | {"state": "done"})

    return agent


@pytest.mark.parametrize("fails", [False, True])
def test_an_edit_that_keeps_an_interim_state_is_counted_until_it_is_written_again(fails):
    with TokenMesh(agents=working(fails)) as mesh:
        board = mesh.client.board
        board.put_many({f"jobs/{key}": {"state": "new", "total": 1} for key in "abc"})
        mesh.run(1)
        board.put("jobs/a", {"state": "working", "total": 2})
        board.put("jobs/b", {"state": "cancelled", "total": 1})
        board.delete("jobs/c")
        assert settled(mesh)["failed_entries"] == 1
        (row,) = mesh.client.retry_reaction("bill")
        assert (row["key"], "interim state" in row["refused"]) == ("jobs/a", True)
        board.put("jobs/a", {"state": "working", "total": 3})
        assert settled(mesh)["failed_entries"] == 1
        board.put("jobs/a", {"state": "cancelled" if fails else "new", "total": 3})
        assert settled(mesh)["failed_entries"] == 0


def test_a_final_state_and_one_that_another_reaction_selects_are_not_stranded():
    agent = working()
    agent.on("jobs/", name="watch", where={"urgent": True})(lambda: None)
    with TokenMesh(peers=1, agents=agent) as mesh:
        board = mesh.client.board
        board.put_many({f"jobs/{key}": {"state": "new", "total": 1} for key in "ab"})
        mesh.run(1)
        board.put("jobs/a", {"state": "working", "total": 1, "urgent": True})
        settled(mesh)
        board.put("jobs/b", {"state": "done", "total": 2})
        assert settled(mesh)["failed_entries"] == 0


def test_a_rewritten_entry_without_a_dead_letter_is_reported_and_stays_counted():
    with TokenMesh(peers=1, agents=claiming("processing", retention="60s")[0]) as mesh:
        mesh.client.board.put("jobs/a", "new")
        mesh.run(130)
        (row,) = mesh.client.retry_reaction("bill")
        assert "write the entry again" in row["refused"]
        assert settled(mesh)["failed_entries"] == 1


@pytest.mark.parametrize("claim", [None, "processing"], ids=["own", "customer's"])
def test_a_redrive_knows_whose_delete_it_was_after_the_tombstone_is_collected(claim):
    agent, faults = claiming(claim)
    with TokenMesh(peers=1, agents=agent) as mesh:
        mesh.client.board.put("jobs/a", "new")
        settled(mesh)
        if claim:
            mesh.client.board.delete("jobs/a")
        mesh.run_until(lambda: mesh.world.peers[0].core.board.replica.state("jobs/a") is None, 600)
        faults.clear()
        mesh.client.redrive(skill="bill")
        settled(mesh)
        assert mesh.client.board.get("jobs/a") == (None if claim else "done")
