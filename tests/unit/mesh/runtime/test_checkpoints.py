"""Checkpoints of a running peer, which goes on meanwhile and survives the loss of the child."""

import contextlib
from unittest import mock

import psutil
import pytest
import trio

from mesh.core.records import StepRecord
from mesh.runtime import checkpoints as checkpoints_module
from mesh.runtime.checkpoints import Checkpoints
from mesh.storage.journal import Journal
from tests.support.core.flight import Flight
from tests.support.core.large_states import fill_board, settle


@pytest.fixture
def flight(tmp_path):
    made = Flight(tmp_path, limit=1)
    settle(made)
    fill_board(made, keys=1000, size=4000)
    return made


@pytest.fixture
def journal(tmp_path):
    with contextlib.closing(Journal(tmp_path / "journal.db", b"m" * 32, b"p" * 32)) as opened:
        opened.append([StepRecord(1, b"before", False)])
        yield opened


async def test_the_peer_goes_on_while_a_checkpoint_of_an_earlier_moment_is_written(flight, journal):
    expected = list(flight.inner.snapshot())
    appended = []

    async def go_on():
        fill_board(flight, keys=100, size=10)
        while True:
            appended.append(b"%d" % len(appended))
            journal.append([StepRecord(1 + len(appended), appended[-1], False)])
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(go_on)
        assert await Checkpoints(flight.inner, journal, mock.Mock()).write()
        nursery.cancel_scope.cancel()
    assert len(appended) >= 10
    assert list(flight.inner.snapshot()) != expected
    assert list(journal.read()) == expected + appended


async def test_after_its_child_was_killed_the_next_checkpoint_needs_none(flight, journal):
    before = set(psutil.Process().children())

    async def kill_the_child():
        for child in set(psutil.Process().children()) - before:
            child.kill()

    checkpoints = Checkpoints(flight.inner, journal, mock.Mock())
    for is_written in (False, True):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(kill_the_child)
            assert await checkpoints.write() == is_written
        assert list(journal.read()) == (
            list(flight.inner.snapshot()) if is_written else [b"before"]
        )


async def test_old_records_leave_the_files_and_an_idle_peer_writes_no_more(
    tmp_path, journal, monkeypatch, autojump_clock
):
    monkeypatch.setattr(checkpoints_module, "AGE_S", 20)
    core = mock.Mock(has_pending_records=False, **{"board.is_on_disk": False})
    core.snapshot.return_value = [b"kept"]
    journal.append([StepRecord(2, b"a secret" * 2000, True)])

    def files():
        return b"".join(path.read_bytes() for path in tmp_path.glob("journal.db*"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(Checkpoints(core, journal, mock.Mock()).run)
        await trio.sleep(10)
        assert b"a secret" in files()
        await trio.sleep(100)
        nursery.cancel_scope.cancel()
    assert b"a secret" not in files()
    assert (list(journal.read()), core.snapshot.call_count) == ([b"kept"], 1)


@pytest.mark.parametrize(("pause_s", "is_overwritten"), [(5, False), (90, True)])
async def test_only_frequent_checkpoints_leave_freed_pages_to_be_used_again(
    tmp_path, journal, monkeypatch, autojump_clock, pause_s, is_overwritten
):
    monkeypatch.setattr("mesh.storage.journal.CHECKPOINT_MINIMUM", 1000)
    journal._database.secure_delete("ON")  # noqa: SLF001  # Debian has this default.
    core = mock.Mock(has_pending_records=False, **{"board.is_on_disk": False})
    core.snapshot.return_value = [b"kept"]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Checkpoints(core, journal, mock.Mock()).run)
        for number, text in enumerate((b"harmless", b"a secret"), 2):
            journal.append([StepRecord(number, text * 20_000, True)])
            await trio.sleep(pause_s)
        nursery.cancel_scope.cancel()
    assert list(journal.read()) == [b"kept"]
    journal.close()
    assert (b"a secret" not in (tmp_path / "journal.db").read_bytes()) == is_overwritten
