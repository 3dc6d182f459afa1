"""The blackboard of real peers, as scripts and shells use it."""

import math
import shutil
import signal
import threading
from collections.abc import Iterator
from contextlib import aclosing
from pathlib import Path

import pytest

from mesh.client import AsyncClient, Refused
from mesh.local.errors import MeshError
from mesh.local.requests.board_requests import Change, Edits
from tests.support.processes.accusations import accusations
from tests.support.processes.rig import PATIENCE_S, LocalMesh, local_mesh, until

ENTRIES = 100_000
"""Of a board that a newcomer has to catch up with."""
AGENT = """
from mesh import Agent, Context

agent = Agent("scribe")


@agent.skill()
async def note(ctx: Context, key: str, text: str) -> str:
    await ctx.board.put(key, text)
    await ctx.board.increment("notes/count")
    return await ctx.board.get(key)


@agent.skill()
def note_plain(ctx: Context, key: str, text: str) -> str:
    ctx.board_sync.put(key, text)
    return ctx.board_sync.get(key)
"""
INLINE = """
from mesh import Agent, Context

agent = Agent('insider', loop='trio')


@agent.skill(inline=True)
async def note_inline(ctx: Context, key: str, text: str) -> str:
    await ctx.board.put(key, text)
    return (await ctx.board.entry(key)).value
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    path = tmp_path_factory.mktemp("board")
    agent = path / "scribe.py"
    agent.write_text(AGENT)
    inside = path / "insider.py"
    inside.write_text(INLINE)
    with local_mesh(path, 3, [str(agent), str(inside)]) as made:
        yield made


def test_what_is_put_at_one_peer_is_read_at_another(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as one, mesh.client("peer-2") as other:
        written = one.board.put("seen", {"by": ["all"]})
        assert written.replicated
        until(lambda: other.board.get("seen") == {"by": ["all"]}, "the entry")
        other.board.delete("seen")
        until(lambda: one.board.get("seen") is None, "the deletion")


def test_all_types_from_python(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as client:
        board = client.board
        for number in (5, -2):
            board.increment("t/counter", number)
        board.add("t/set", "x")
        board.add("t/set", "y")
        board.remove("t/set", "x")
        board.set("t/map", "a", 1)
        board.set("t/map", "b", None)
        board.unset("t/map", "a")
        board.append("t/log", "first")
        board.append("t/log", "second")
        board.put("t/both", 1, type="multivalue")
        board.deposit("t/trail", 4.0, half_life=3600)
        board.write(Edits().put("t/one", 1).add("t/set", "z"))
        assert {entry.key: entry.value for entry in board.ls("t/") if entry.key != "t/trail"} == {
            "t/both": [1], "t/counter": 3, "t/log": ["first", "second"], "t/map": {"b": None},
            "t/one": 1, "t/set": ["y", "z"],
        }  # fmt: skip
        assert math.isclose(board.sense("t/trail"), 4.0, rel_tol=0.01)
        with pytest.raises(Refused, match=r"WrongType.*delete it first"):
            board.put("t/set", 1)
        with pytest.raises(Refused, match="TooLarge"):
            board.put("t/one", "x" * 60_000)
        with pytest.raises(Refused, match="BadKey"):
            board.get("bad\nkey")


@pytest.mark.parametrize("skill", ["note", "note_plain", "note_inline"])
def test_handlers_of_every_kind_share_it(mesh: LocalMesh, skill: str) -> None:
    with mesh.client("peer-2") as client:
        key = f"notes/{skill}"
        assert client.options(to="peer-3").call(skill, key=key, text="hi") == "hi"
        until(lambda: client.board.get(key) == "hi", "what the handler wrote")


def test_a_watch_tells_changes_in_order_and_goes_on_at_another_peer(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as one, mesh.client("peer-2") as other:
        begun = threading.Event()
        seen: list[Change] = []

        def follow() -> None:
            one.board.put("w/0", 0)
            begun.set()
            for change in one.board.watch("w/", since=""):
                seen.append(change)
                if change.key == "w/3":
                    return

        follower = threading.Thread(target=follow, daemon=True)
        follower.start()
        assert begun.wait(PATIENCE_S)
        for number in (1, 2, 3):
            other.board.put(f"w/{number}", number)
        follower.join(PATIENCE_S)
        assert [(each.key, each.value) for each in seen] == [(f"w/{n}", n) for n in range(4)]
        other.board.delete("w/2")
        other.board.put("w/4", 4)
        told: dict[str, object] = {}
        for change in other.board.watch("w/", since=seen[-1].cursor):
            told[change.key] = change.value
            if "w/4" in told:
                break
        assert told["w/4"] == 4
        assert told["w/2"] is None
        assert "w/1" not in told


def test_a_watch_that_ends_amid_what_is_there_goes_on_after_its_last_change(
    mesh: LocalMesh,
) -> None:
    with mesh.client("peer-1") as client:
        client.board.put_many({f"amid/{number}": number for number in range(4)})
        seen: list[object] = []
        cursor = ""
        while len(seen) < 4:
            change = next(iter(client.board.watch("amid/", since=cursor)))
            seen.append(change.value)
            cursor = change.cursor
        assert seen == [0, 1, 2, 3]
        client.board.put("amid/more", 4)
        assert next(iter(client.board.watch("amid/", since=cursor))).value == 4
    for bad in ("nonsense", "AAAA.1", ".-1", "kw==.x"):
        with mesh.client("peer-1") as client, pytest.raises(Refused, match="BadCursor"):
            next(iter(client.board.watch("amid/", since=bad)))


async def test_coroutines_have_the_same(mesh: LocalMesh) -> None:
    async with AsyncClient(dir=mesh.path) as client:
        await client.board.put("async/a", 1)
        await client.board.put_many({"async/b": 2, "async/c": 3})
        found = [entry.value async for entry in client.board.ls("async/")]
        assert found == [1, 2, 3]
        async with aclosing(client.board.watch("async/", since="")) as changes:
            assert (await anext(changes)).value == 1


@pytest.mark.slow
def test_the_command_line_has_stable_keys_and_exit_statuses(mesh: LocalMesh) -> None:
    assert mesh.cli("board", "put", "shell", "text").row == {"replicated": True}
    got = mesh.cli("board", "get", "shell").row
    assert (got["key"], got["type"], got["value"]) == ("default/shell", "register", "text")
    absent = mesh.cli("board", "get", "absent", expect=1).row
    assert absent == {"key": "default/absent", "type": None, "value": None}
    mesh.cli("board", "increment", "below", "-5")
    assert mesh.cli("board", "get", "below").row["value"] == -5
    mesh.cli("board", "increment", "shell", expect=1)
    mesh.cli("board", "get", "bad/", expect=2)
    mesh.cli("board", "put", "shell", '{"a": 1}', "--parse")
    rows = mesh.cli("board", "watch", "shell", "--since", "", "--count", "1").rows
    assert rows[0]["value"] == {"a": 1}
    assert mesh.cli("board", "sense", "nothing").row["value"] == 0
    assert "use `get`" in mesh.cli("board", "sense", "shell", expect=1).err


@pytest.mark.slow
def test_an_acknowledged_put_survives_kill_nine_of_all(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 2, []) as mesh:
        with mesh.client("peer-1") as client:
            for number in range(200):
                client.board.put(f"kept/{number}", number)
            client.board.increment("kept/sum", 7)
            for name in mesh.names():
                mesh.signal(name, signal.SIGKILL)
        until(lambda: not any(mesh.pid(name) for name in mesh.names()), "all to be gone")
        mesh.up()
        for name in mesh.names():
            with mesh.client(name) as client:
                values = {entry.key: entry.value for entry in client.board.ls("kept/")}
                assert values == {f"kept/{n}": n for n in range(200)} | {"kept/sum": 7}
                client.board.put("written/after", name)


@pytest.mark.slow
def test_a_peer_that_replaces_one_whose_folder_was_lost_has_all_entries(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 3) as mesh:
        with mesh.client("peer-3") as client:
            assert client.board.put("kept", 1).replicated
        mesh.kill("peer-3")
        mesh.kill("peer-2")
        shutil.rmtree(mesh.folder.peer_folder("peer-3").path)
        up = mesh.cli("up", "--detach")
        assert "not started because the key file is missing: peer-3" in up.err
        assert [peer["name"] for peer in up.row["peers"]] == ["peer-1", "peer-2"]
        mesh.cli("revoke", "peer-3")
        mesh.cli("up", "-n", "4", "--detach")
        with mesh.client("peer-4") as client:
            until(lambda: client.board.get("kept") == 1, "what the lost peer wrote")


@pytest.mark.slow
def test_a_newcomer_gets_a_large_board_and_nobody_is_suspected_meanwhile(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 2, []) as mesh:
        with mesh.client("peer-1") as client:
            for part in range(ENTRIES // 4000):
                some = range(4000 * part, 4000 * (part + 1))
                client.board.put_many({f"large/{number}": number for number in some})
        mesh.create(3)
        mesh.up()
        with mesh.client("peer-3") as client:
            asked = (
                "select count(*) as n, sum(value) as total from entries where key like 'large/%'"
            )
            expected = {"n": ENTRIES, "total": sum(range(ENTRIES))}
            until(
                lambda: list(client.board.sql(asked, seconds=20)) == [expected], "all entries", 90
            )
        for name in mesh.names():
            with mesh.client(name) as client:
                told = [
                    each["event"] for each in client.board.events("gossip", since="", follow=False)
                ]
                assert set(told) == {"gossip.member-up"}


class Writers:
    """A thread for each peer, that writes there as long as it can."""

    def __init__(self, mesh: LocalMesh) -> None:
        self.mesh = mesh
        self.acknowledged: dict[str, int] = {}
        self._ends = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(n,)) for n in mesh.names()]

    def __enter__(self) -> "Writers":
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._ends.set()
        for thread in self._threads:
            thread.join()

    def more(self, count: int) -> None:
        """Waits for so many further acknowledged writes."""
        enough = len(self.acknowledged) + count
        until(lambda: len(self.acknowledged) >= enough, "writes")

    def _write(self, name: str) -> None:
        number = 0
        while not self._ends.is_set():
            try:
                with self.mesh.client(name) as client:
                    while not self._ends.is_set():
                        key = f"storm/{name}/{number}"
                        number += 1
                        if client.board.put(key, number).replicated:
                            self.acknowledged[key] = number
                        self._ends.wait(0.02)
            except (MeshError, OSError, TimeoutError):
                # Its peer is gone for now, and whether that write was kept is unknown.
                self._ends.wait(0.2)


@pytest.mark.slow
def test_eight_peers_write_through_kills_an_old_copy_and_a_long_sleep(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 8) as mesh, Writers(mesh) as writers:
        home = mesh.folder.peer_folder("peer-3").path
        writers.more(100)
        mesh.kill("peer-3")
        shutil.copytree(home, tmp_path / "copy")
        mesh.up()
        writers.more(200)
        mesh.kill("peer-2")
        mesh.kill("peer-3")
        sleeper = mesh.pid("peer-4")
        mesh.signal("peer-4", signal.SIGSTOP)
        shutil.rmtree(home)
        shutil.copytree(tmp_path / "copy", home)
        until(lambda: mesh.state_of("peer-4", "peer-1") == "dead", "the sleeper to be given up")
        writers.more(200)
        mesh.signal("peer-4", signal.SIGCONT)
        mesh.up()
        writers.more(200)
        writers.__exit__()

        def state(name: str) -> dict[str, object]:
            try:
                with mesh.client(name) as client:
                    return {entry.key: entry.value for entry in client.board.ls("storm/")}
            except MeshError:
                return {"busy": name}

        until(lambda: len({str(state(name)) for name in mesh.names()}) == 1, "equal replicas")
        assert mesh.pid("peer-4") == sleeper, "it woke up, and was not started again"
        there = state("peer-1")
        assert {key: there.get(key) for key in writers.acknowledged} == writers.acknowledged
        assert accusations(mesh.path) == []
