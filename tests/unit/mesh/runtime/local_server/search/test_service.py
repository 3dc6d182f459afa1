"""How the index follows the blackboard: what that costs, and what happens when it cannot."""

import shutil
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from mesh.runtime.local_server.search import follower, index, query, segments, service, snapshots
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.commands import Edit
from protocols.blackboard.events import EntriesChanged
from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.wire import encode
from tests.unit.mesh.runtime.local_server.search.searched_board import put


@pytest.fixture
def reads(monkeypatch):
    keys, read = [], Blackboard.read
    monkeypatch.setattr(Blackboard, "read", lambda *given: keys.append(given[1]) or read(*given))
    return keys


def fill(board, count, value="tide", **more):
    board.write(*(put(f"a/{n:03}", value, [1, n], **more) for n in range(count)))


class SlowDisk(service.SearchService):
    """Each job takes half a second of virtual time."""

    async def run(self, job):
        await trio.sleep(0.5)
        return job()


def in_virtual_time(main):
    trio.run(main, clock=MockClock(autojump_threshold=0))


def test_only_what_has_changed_is_read_also_after_the_index_was_closed(board, reads):
    fill(board, 600, ttl_ms=60_000)
    board.write(Edit("a/heat", "deposit", encode(10**6)))
    board.keys(text="tide")
    reads.clear()
    board.boards.wait(1)
    board.write(put("b/1", "moon"))
    assert board.keys(text="moon") == reads == ["b/1"]
    board.kill()
    board.write(put("b/2", "moon"))
    board.start()
    assert board.keys(text="moon") == reads == ["b/1", "b/2"]


@pytest.mark.usefixtures("small_portions")
def test_entries_expire_before_the_core_wakes_and_return_with_a_corrected_clock(board):
    fill(board, 20, ttl_ms=1000)
    now = board.boards.now
    for seconds, count in ((0, 20), (5, 0), (0, 20)):
        board.boards.now = Now(now.monotonic_ns, now.wall_ns + seconds * SECOND_NS)
        assert len(board.keys(vector=[1, 1], count=99)) == count


@pytest.mark.usefixtures("small_portions")
def test_a_search_reads_in_slices_and_sees_groups_whole_while_writes_go_on(board, reads):
    fill(board, 50, 0)
    values = [3, 2, 1]

    async def pause():
        assert len(reads) <= 2 * follower.SLICE_KEYS
        if reads and values:
            fill(board, 50, values.pop())
        reads.clear()

    board.service.pause = pause
    assert [each["value"] for each in board.search(where={}, count=99)] == [3] * 50


@pytest.mark.parametrize(
    "damage",
    [
        "update contents set value = 'tidy'",
        "delete from contents",
        "update fields set value = 'tide'",
    ],
)
def test_damage_that_a_search_meets_is_repaired_for_its_retry(board, damage):
    fill(board, 3)
    board.write(put("b/1", "low tide"))
    asked = {"text": "tide", "where": {"$eq": "tide"}}
    found = board.search(text="tide", where={"$in": ["tide"]})
    with closing(sqlite3.connect(board.folder / "index.db")) as other, other:
        other.execute(damage)
    with pytest.raises(Refused, match="being rebuilt") as refusal:
        board.search(**asked)
    assert refusal.value.retry_after_ns
    assert board.search(**asked) == found


def test_a_vector_file_may_be_cut_while_it_is_mapped(board):
    fill(board, 3)
    found = board.search(vector=[1, 1])
    (board.folder / "2.vectors").write_bytes(b"")
    assert board.search(vector=[1, 1]) == found


def test_a_segment_may_be_cut_while_it_is_mapped(board, monkeypatch):
    monkeypatch.setattr(segments, "MAPPED_BYTES", 1)
    fill(board, 3)
    found = board.search(text="tide")
    (file,) = board.folder.glob("*.words")
    file.write_bytes(b"")
    assert board.search(text="tide") == found


def test_an_index_of_another_format_is_rebuilt(board):
    fill(board, 3)
    found = board.search(text="tide")
    board.service.close()
    with closing(sqlite3.connect(board.folder / "index.db")) as other:
        other.executescript("drop table languages; pragma user_version = 2")
    board.start()
    assert board.search(text="tide") == found


def test_changes_under_other_prefixes_do_not_hold_up_a_search(board, reads):
    fill(board, 3)
    found = board.search(text="tide", prefix="a/")
    board.write(put("b/1", "tide"), Edit("b/heat", "deposit", encode(10**6)))
    reads.clear()
    assert (board.search(text="tide", prefix="a/"), reads) == (found, [])
    assert board.keys(text="tide", prefix="b/") == ["b/1"]


def test_a_slow_search_keeps_its_instant_and_holds_up_neither_searches_nor_changes(board):
    fill(board, 3)
    asked = {"text": "tide", "vector": [1, 1], "where": {"$ne": "moon"}}
    before, found = board.search(**asked), []
    board.service.close()
    board.start(service.SearchService)

    async def main():
        may_go_on, run = trio.Event(), board.service.run

        async def slowly(job):
            board.service.run = run
            await may_go_on.wait()
            return await run(job)

        async def search():
            found.append(await board.service.search(asked))

        await search()
        board.service.run = slowly
        async with trio.open_nursery() as nursery:
            nursery.start_soon(search)
            await trio.testing.wait_all_tasks_blocked()
            board.write(
                Edit("a/001", "delete"), put("a/000", "moon"), put("a/002", "tide", [1, -9])
            )
            await search()
            may_go_on.set()

    trio.run(main)
    assert (found[0], [each["key"] for each in found[1]], found[2]) == (before, ["a/002"], before)


@pytest.mark.parametrize(("free", "total"), [(1, 1000), (50e6, 200e6), (600e6, 1e12)])
def test_the_index_leaves_the_reserve_of_the_disk_and_catches_up_later(
    board, monkeypatch, free, total
):
    fill(board, 2)
    board.keys(text="tide")
    with monkeypatch.context() as patch:
        patch.setattr(index, "SMALL_BYTES", 0)
        patch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free, total=total))
        fill(board, 3)
        with pytest.raises(Refused, match=r"DiskFault.*reserved"):
            board.keys(text="tide")
    assert board.keys(vector=[0, 1]) == ["a/002", "a/001", "a/000"]


def test_on_a_full_disk_a_new_key_stops_no_search_but_growing_values_do(board, monkeypatch):
    fill(board, 10)
    board.keys(text="tide")
    monkeypatch.setattr(index, "SMALL_BYTES", 50_000)
    monkeypatch.setattr(index, "TAKEN_AT_ONCE", 1)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=1, total=1000))
    board.write(put("b/1", "moon"))
    assert board.keys(text="moon") == ["b/1"]
    fill(board, 10, "tide " * 4000)
    with pytest.raises(Refused, match="DiskFault"):
        board.keys(text="moon")


def test_a_search_is_stopped_at_its_time_limit(board, monkeypatch):
    fill(board, 2)
    with monkeypatch.context() as patch:
        patch.setattr(snapshots, "SEARCH_S", -1)
        with pytest.raises(Refused, match="TimedOut"):
            board.keys(text="tide")
    assert len(board.keys(text="tide")) == 2


def test_the_largest_query_is_answered_and_a_larger_or_empty_one_is_refused(board):
    board.write(put("1/a", {"n": 7, "text": "一丁"}))
    text = "".join(chr(0x4E00 + n) for n in range(query.TEXT_LIMIT))
    within = [f"{n}/" for n in range(query.PREFIXES_LIMIT)]
    where = {"n": {"$in": list(range(1000))}} | {f"f{n}": {"$ne": n} for n in range(31)}
    assert board.keys(text=text, within=within, where=where) == ["1/a"]
    for bad in ({}, {"text": text + "a"}, {"text": "", "within": [*within, ""]}, {"where": 3}):
        with pytest.raises(Refused, match="InvalidInput"):
            board.keys(**bad)


def test_pheromones_and_the_entries_of_stores_stay_out_of_other_searches(board):
    board.write(put("mesh/stores/a", 1), put("a/1", 1), Edit("a/heat", "deposit", encode(10**6)))
    assert board.keys(where={}) == ["a/1"]
    assert board.keys(where={}, prefix="mesh/stores/") == ["mesh/stores/a"]


@pytest.mark.usefixtures("small_portions")
def test_callers_are_told_to_come_again_during_a_long_build_which_loses_no_work(board, reads):
    fill(board, 150)
    board.start(SlowDisk)
    refusals = []

    async def search():
        try:
            return await board.service.search({"text": "tide", "count": 200})
        except Refused as error:
            refusals.append(error)

    async def main():
        async with trio.open_nursery() as nursery:
            for _ in range(service.WAITING_LIMIT + 2):
                nursery.start_soon(search)
        assert len(await search() or await search()) == len(reads) == 150

    in_virtual_time(main)
    assert all(each.kind == "Busy" and each.retry_after_ns for each in refusals)
    assert sum("queries waiting" in each.message for each in refusals) == 1
    assert len(refusals) >= service.WAITING_LIMIT + 2


def test_only_a_large_blackboard_is_indexed_before_its_first_query(board, reads, monkeypatch):
    monkeypatch.setattr(service, "LARGE_BYTES", 2000)
    board.start(SlowDisk)

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(board.service.keep_current)
            for count, expected in ((2, 0), (50, 50)):
                fill(board, count)
                board.service.notify(EntriesChanged((), 1, count))
                await trio.sleep(60)
                assert (len(reads), board.folder.exists()) == (expected, bool(expected))
            assert trio.lowlevel.current_statistics().seconds_to_next_deadline == float("inf")
            nursery.cancel_scope.cancel()

    in_virtual_time(main)


def beside_the_background(board, main):
    async def both():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(board.service.keep_current)
            await main()
            nursery.cancel_scope.cancel()

    return both


def test_a_key_that_is_written_steadily_is_indexed_now_and_then(board, reads, monkeypatch):
    monkeypatch.setattr(service, "LARGE_BYTES", 0)
    board.start(SlowDisk)

    async def main():
        await trio.sleep(10)
        for _ in range(100):
            board.write(put("a/hot"))
            board.service.notify(EntriesChanged((), 1, 1))
            await trio.sleep(0.5)
        assert 2 <= len(reads) <= 50 / service.GATHERINGS

    in_virtual_time(beside_the_background(board, main))


@pytest.mark.usefixtures("small_portions")
def test_a_bulk_writer_does_not_outrun_the_index(board, reads, monkeypatch):
    for name, value in {"LARGE_BYTES": 0, "LAG_LIMIT": 8, "BULK_EDITS": 4, "LOOK_S": 0.1}.items():
        monkeypatch.setattr(service, name, value)
    board.start(SlowDisk)

    async def write(arguments):
        await trio.sleep(0.01)
        board.write(*arguments["edits"])
        board.service.notify(EntriesChanged((), 1, 1))

    async def main():
        await trio.sleep(10)
        for n in range(0, 200, 4):
            await board.service.paced(write, {"edits": [put(f"a/{n + i}") for i in range(4)]})
            assert n - len(reads) < 20
        assert len(await board.service.search({"where": {}, "count": 200})) == 200

    in_virtual_time(beside_the_background(board, main))


def test_searches_that_wait_together_share_an_instant_and_a_later_one_does_not(board):
    board.start(SlowDisk)
    seen = []

    async def search(value):
        board.write(put("a/1", value))
        seen.append((await board.service.search({"where": {}}))[0]["value"])
        board.write(put("a/1", "after"))

    async def main():
        async with trio.open_nursery() as nursery, board.service.settled():
            for _ in range(8):
                nursery.start_soon(search, "before")
            await trio.sleep(0.1)
        await search("own")

    in_virtual_time(main)
    assert seen == ["before"] * 8 + ["own"]


@pytest.mark.parametrize("table", ["field_values", "fields", "contents"])
def test_damage_that_no_search_would_notice_is_found_after_a_start(board, table):
    board.write(put("a/1", {"text": "tide"}), put("a/2", {"text": "tide"}))
    board.keys(where={})
    board.service.close()
    file = board.folder / "index.db"
    with closing(sqlite3.connect(file)) as db:
        [(page,)] = db.execute("select rootpage from sqlite_master where name = ?", [table])
    data = bytearray(file.read_bytes())
    at = data.index(b"tide", (page - 1) * index.PAGE_BYTES)
    data[at] = 0
    file.write_bytes(data)
    board.start(service.SearchService)
    is_found, discard = trio.Event(), board.service.discard
    board.service.discard = lambda reason: discard(reason) or is_found.set()

    async def main():
        with trio.fail_after(30):
            await is_found.wait()
        assert len(await board.service.search({"text": "tide", "where": {"text": "tide"}})) == 2

    trio.run(beside_the_background(board, main))
