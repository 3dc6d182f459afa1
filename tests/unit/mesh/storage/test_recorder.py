"""Where a recording lies: private, bounded, and never in the peer's way."""

import os
import random
import stat
import threading
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from mesh.core.image import state_digest
from mesh.core.recording import MAGIC, framed
from mesh.storage import recorder as module
from mesh.storage.recorder import Recorder
from simulations.reexecute import reexecute
from tests.support.core.flight import Flight
from tests.support.core.large_states import fill_board, settle
from tests.support.processes.rig import PATIENCE_S, until

OPENING, IMAGE = b"opening", b"i" * 1000
BLOCK = b"b" * 1000


@pytest.fixture
def recorder(tmp_path: Path) -> Iterator[Recorder]:
    recorder = Recorder(tmp_path / "recording", limit=10_000)
    yield recorder
    recorder.close()


def sizes(folder: Path) -> dict[str, int]:
    return {path.stem: path.stat().st_size for path in sorted((folder / "recording").iterdir())}


def test_files_and_folder_are_the_users_own(recorder: Recorder, tmp_path: Path) -> None:
    recorder.begin("000001-000001", OPENING, lambda write: write(IMAGE))
    recorder.append(BLOCK)
    recorder.close()
    (path,) = (tmp_path / "recording").iterdir()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    assert path.read_bytes().startswith(MAGIC + framed(0, OPENING))
    assert path.read_bytes().endswith(IMAGE + framed(2, BLOCK))


def test_the_oldest_segments_go_first_those_of_earlier_starts_too(
    recorder: Recorder, tmp_path: Path
) -> None:
    for boot in (1, 2):
        for segment in (1, 2, 3):
            recorder.begin(f"{boot:06d}-{segment:06d}", OPENING, lambda write: write(IMAGE))
            recorder.append(BLOCK)
            recorder.append(BLOCK)
    recorder.close()
    kept = sizes(tmp_path)
    assert list(kept) == ["000002-000002", "000002-000003"]
    assert sum(kept.values()) <= 10_000
    assert recorder.failure == ""


def test_a_disk_that_refuses_is_told_and_tried_again(recorder: Recorder, tmp_path: Path) -> None:
    folder = tmp_path / "recording"
    folder.write_text("a file where the folder should be")
    recorder.begin("000001-000001", OPENING, lambda write: write(IMAGE))
    recorder.append(BLOCK)
    until(lambda: recorder.is_idle, "the recorder to be through")
    assert "cannot make the folder" in recorder.failure
    folder.unlink()
    recorder.append(BLOCK)
    assert recorder.failure, "a segment without a beginning is worth nothing"
    recorder.begin("000001-000003", OPENING, lambda write: write(IMAGE))
    recorder.close()
    assert recorder.failure == ""
    assert list(sizes(tmp_path)) == ["000001-000003"]


def test_a_recording_with_large_images_replays_to_the_same_state(tmp_path: Path) -> None:
    recorder = Recorder(tmp_path / "recording", limit=2_000_000, may_stretch=True)
    flight = Flight(tmp_path, sink=recorder)
    settle(flight)
    fill_board(flight, keys=300, size=4000)
    for _ in range(3):  # Each makes a segment due, and more steps follow while it is imaged.
        until(lambda: recorder.is_idle, "the image to be written")
        flight.core.receive(b"s" * 32, random.Random(1).randbytes(recorder.steps_bytes), flight.now)
        flight.run(3)
    until(lambda: recorder.is_idle, "the image to be written")
    flight.core.close(in_order=False)
    recorder.close()
    assert (flight.told, recorder.failure) == ([], "")
    assert max(sizes(tmp_path).values()) > 2_000_000
    replayed = reexecute(tmp_path / "recording")
    assert (replayed.segments, replayed.state) == (2, state_digest(flight.inner))


@pytest.mark.parametrize(("may_stretch", "free"), [(False, 2**40), (True, 50_000_000)])
def test_a_limit_is_not_stretched_if_it_was_set_or_the_disk_is_crowded(
    tmp_path: Path, may_stretch: bool, free: int
) -> None:
    recorder = Recorder(tmp_path / "recording", 2_000_000, may_stretch)
    with mock.patch("shutil.disk_usage", return_value=mock.Mock(free=free)):
        recorder.begin("000001-000001", OPENING, lambda write: write(bytes(2_000_000)))
        until(lambda: recorder.is_idle, "the recorder to be through")
    recorder.close()
    assert "a quarter of the flight recording's limit" in recorder.failure
    assert not (tmp_path / "recording").exists()


def test_room_is_left_to_others(recorder: Recorder, tmp_path: Path) -> None:
    almost_full = mock.Mock(f_bavail=module.RESERVE_BYTES // 4096, f_frsize=4096)
    with mock.patch.object(os, "fstatvfs", return_value=almost_full):
        recorder.begin("000001-000001", OPENING, lambda write: write(IMAGE))
        recorder.close()
    assert "less than 256 MiB are free" in recorder.failure


def test_a_disk_that_hangs_ends_the_recording_and_holds_nobody_up(recorder: Recorder) -> None:
    entered, leave = threading.Event(), threading.Event()

    def hang(*arguments: object) -> int:
        entered.set()
        leave.wait(PATIENCE_S)
        raise OSError("it was pulled out at last")

    with mock.patch.object(os, "write", hang), mock.patch.object(module, "BACKLOG_LIMIT", 5000):
        recorder.begin("000001-000001", OPENING, lambda write: write(IMAGE))
        assert entered.wait(PATIENCE_S)
        for _ in range(6):
            recorder.append(BLOCK)
        assert "the disk is too slow" in recorder.failure
        recorder.begin("000001-000003", OPENING, lambda write: write(IMAGE))
        assert recorder.failure, "the same write still hangs"
        leave.set()
        recorder.close()
