"""The blackboard of a simulated mesh is the real one, in virtual time."""

import asyncio
import dataclasses

import pytest

from mesh.agent import Agent, Context
from mesh.client import Refused
from mesh.testing import LocalMesh
from tests.support.local_mesh.agents import diary

scribes = Agent("scribes")


@scribes.skill
async def writes(ctx: Context, key: str, value: str) -> str:
    await ctx.board.put(key, value)
    return str(await ctx.board.get(key))


@dataclasses.dataclass
class Finding:
    file: str
    line: int


@scribes.skill(retries=0)
async def reports(ctx: Context, name: str, line: int) -> list[str]:
    findings = ctx.board.prefix("default/findings", schema=Finding)
    await findings.put(name, Finding("a.py", line))
    assert await findings.get("nothing") is None
    with pytest.raises(TypeError, match="not a Finding"):
        await findings.put(name, {"file": "a.py"})  # type: ignore[arg-type]
    return [f"{key} {found.file}:{found.line}" async for key, found in findings.ls()]


@scribes.skill
def writes_in_a_thread(ctx: Context, key: str) -> float:
    ctx.board_sync.deposit(key, 4, half_life=10)
    ctx.sleep_sync(10)
    return ctx.board_sync.sense(key)


@scribes.skill(retries=0)
async def follows(ctx: Context, prefix: str, count: int) -> list[str]:
    seen: list[str] = []
    async for change in ctx.board.watch(prefix, since=""):
        seen.append(change.key)
        if len(seen) == count:
            break
    return seen


@scribes.skill(retries=0)
async def follows_until_it_is_stopped(ctx: Context) -> None:
    try:
        async for _ in ctx.board.watch("quiet/", since=""):
            pass
    except asyncio.CancelledError:
        diary.append("stopped")
        raise


def local_mesh(peers: int = 3, seed: int = 3) -> LocalMesh:
    return LocalMesh(peers=peers, agents=scribes, seed=seed)


def test_entries_of_a_type_are_the_same_for_coroutines_and_for_who_waits() -> None:
    with local_mesh() as mesh:
        findings = mesh.connect("peer-3").board.prefix("default/findings", schema=Finding)
        findings.put("1", Finding("b.py", 1))
        assert mesh.client.call("reports", name="2", line=7) == ["1 b.py:1", "2 a.py:7"]
        assert findings.get("2") == Finding("a.py", 7)
        assert findings.get("3") is None
        findings.delete("1")
        assert list(findings.ls()) == [("2", Finding("a.py", 7))]
        with pytest.raises(TypeError, match="not a Finding"):
            findings.put("1", 7)  # type: ignore[arg-type]


def test_handlers_and_clients_of_other_peers_share_a_board() -> None:
    with local_mesh() as mesh:
        near, far = mesh.connect("peer-1").board, mesh.connect("peer-3").board
        at_two = mesh.client.options(to="peer-2")
        assert at_two.call("writes", key="notes/1", value="low tide") == "low tide"
        assert far.get("notes/1") == "low tide"
        assert near.increment("count", 2).replicated
        far.increment("count", 3)
        mesh.run(1)
        assert [board.get("count") for board in (near, far)] == [5, 5]
        assert [entry.key for entry in far.ls("notes/")] == ["notes/1"]
        with pytest.raises(Refused, match="WrongType"):
            near.put("count", 1)


def test_marks_evaporate_in_virtual_time() -> None:
    with local_mesh() as mesh:
        assert mesh.client.call("writes_in_a_thread", key="marks/1") == pytest.approx(2, rel=0.01)
        # Each peer reads by a wall clock of its own, which may be seconds off.
        board = mesh.connect("peer-2").board
        before = board.sense("marks/1")
        mesh.run(20)
        assert board.sense("marks/1") == pytest.approx(before / 4, rel=0.01)


def test_a_handler_follows_what_others_write_and_may_be_stopped() -> None:
    with local_mesh() as mesh:
        handle = mesh.client.submit("follows", prefix="trail/", count=3)
        for number in range(3):
            mesh.run(15)
            mesh.connect("peer-2").board.put(f"trail/{number}", number)
        assert handle.result() == ["trail/0", "trail/1", "trail/2"]
        watch = mesh.client.submit("follows_until_it_is_stopped")
        mesh.run(25)
        watch.cancel()
        mesh.run_until(lambda: "stopped" in diary)


def test_what_was_written_survives_every_peers_death_and_the_two_sides_of_a_cut() -> None:
    with local_mesh() as mesh:
        mesh.client.board.put("kept/1", 1)
        for name in mesh.peers:
            mesh.kill(name)
        for name in mesh.peers:
            mesh.restart(name)
        assert mesh.client.board.get("kept/1") == 1
        mesh.client.board.put("kept/2", 2)  # refused at first, as the peer starts; then made
        mesh.partition(["peer-1"], ["peer-2", "peer-3"])
        mesh.connect("peer-1").board.add("kept/sides", "left")
        mesh.connect("peer-3").board.add("kept/sides", "right")
        mesh.finish()
        assert len(mesh.digest) == 32


def test_entries_of_all_types_are_copied_and_exported_whole() -> None:
    with local_mesh() as mesh, local_mesh(peers=1, seed=4) as elsewhere:
        board = mesh.client.board
        board.put("all/note", "it's low", embedding=[0.5, -2.0], ttl=60)
        board.put("all/open", [1], type="multivalue")
        board.increment("all/count", 7)
        for value in (None, "é", 2.5):
            board.add("all/set", value)
            board.append("all/log", {"at": value})
        board.set("all/map", "field", [True])
        board.deposit("all/mark", 4, half_life=1e6)
        told = [(entry.key, entry.type, entry.value) for entry in board.ls("all/")]
        assert len(told) == 7

        board.copy("all/note", "copy")
        copy = board.entry("copy")
        assert copy is not None
        assert (copy.value, copy.embedding) == ("it's low", [0.5, -2.0])
        note = board.entry("all/note")
        assert note is not None
        assert copy.expires == pytest.approx(note.expires)
        with pytest.raises(Refused, match="Absent"):
            board.copy("nothing", "copy")

        elsewhere.client.board.put("all/count", "of another type")
        whole = list(board.export("all/"))
        assert next(entry for entry in whole if entry.key == "all/note").embedding == [0.5, -2.0]
        for _ in range(2):
            assert elsewhere.client.board.restore(whole) == 7
        found = elsewhere.client.board.ls("all/")
        assert [(entry.key, entry.type, entry.value) for entry in found] == [
            (key, type_, pytest.approx(value, rel=0.01) if type_ == "pheromone" else value)
            for key, type_, value in told
        ]


COMPOSED, DECOMPOSED = "caf\u00e9", "cafe\u0301"


def test_a_key_is_the_same_however_its_accents_were_typed() -> None:
    with local_mesh(peers=1) as mesh:
        board = mesh.client.board
        board.put(f"{DECOMPOSED}/menu", "crêpe")
        assert board.get(f"{COMPOSED}/menu") == board.get(f"{DECOMPOSED}/menu") == "crêpe"
        board.put(f"{COMPOSED}/menu", "galette")
        for typed in (COMPOSED, DECOMPOSED):
            assert [entry.value for entry in board.ls(typed + "/")] == ["galette"]
            assert next(board.watch(typed + "/", since="")).value == "galette"
        board.delete(f"{DECOMPOSED}/menu")
        assert board.get(f"{COMPOSED}/menu") is None


def test_a_listing_is_whole_however_large_its_entries_are() -> None:
    with local_mesh(peers=1) as mesh:
        board = mesh.client.board
        for number in range(250):
            board.put(f"large/{number:03}", "x" * 48_000)
        assert len(list(board.ls("large/"))) == 250
        assert len(list(board.ls("/large", limit=249))) == 249
        watch = board.watch("large/", since="")
        assert len([next(watch) for _ in range(250)]) == 250


def test_a_run_with_a_board_is_the_same_for_the_same_seed() -> None:
    def digest() -> str:
        with local_mesh(seed=11) as mesh:
            for number in range(4):
                mesh.client.call("writes", key=f"n/{number}", value=str(number))
        return mesh.digest

    assert digest() == digest()


def test_a_question_that_no_peer_knows_is_refused_by_name() -> None:
    with local_mesh(peers=1) as mesh, pytest.raises(Refused, match=r"UnknownVerb.*invite"):
        mesh.client.ask("invite")


def test_a_watcher_hears_of_a_snapshot_that_is_empty() -> None:
    with LocalMesh(peers=2, agents=scribes) as mesh:
        board = mesh.client.board
        board.put("jobs/a", 1)
        cursor = next(board.watch("jobs/", since="")).cursor
        board.delete("jobs/a")
        mesh.run(40)
        here, there = (
            next(mesh.connect(it).board.watch("jobs/", since=cursor)) for it in mesh.peers
        )
        assert (here.key, here.entry, here.is_reset) == ("jobs/a", None, False)
        assert (there.key, there.entry, there.is_reset) == ("jobs/a", None, True)


def test_an_empty_snapshot_is_a_change_only_for_a_watcher_that_can_have_an_entry() -> None:
    with LocalMesh(peers=2, agents=scribes) as mesh:
        here, there = map(mesh.connect, mesh.peers)
        here.board.put("jobs/a", 1)
        cursors = {
            it: here.ask("board.changes", {"prefix": it})["cursor"] for it in ("jobs/", "done/")
        }
        here.board.delete("jobs/a")
        mesh.run(40)
        for prefix, keys in (("done/", []), ("jobs/", ["jobs/a"])):
            answer = there.ask("board.changes", {"prefix": prefix, "since": cursors[prefix]})
            assert (answer["reset"], [each["key"] for each in answer["changes"]]) == (True, keys)
