"""A real peer with a large blackboard writes checkpoints, and goes on recording."""

from pathlib import Path

import pytest

from mesh.local.ipc.discovery import RECORDING_MB
from mesh.storage.recorder import IMAGE_SHARE
from simulations.reexecute import NotReplayable, reexecute
from tests.support.processes.rig import local_mesh, until

KEYS, SIZE = 1000, 40_000


def value_of(number: int) -> str:
    return str(number).ljust(SIZE)


@pytest.mark.slow
def test_a_large_blackboard_is_checkpointed_and_recorded(tmp_path: Path) -> None:
    assert KEYS * SIZE > RECORDING_MB * 2**20 // IMAGE_SHARE
    with local_mesh(tmp_path, 1) as mesh:
        place = mesh.folder.peer_folder("peer-1")
        with mesh.client() as client:
            for number in range(KEYS):
                client.board.put(f"s/{number}", value_of(number))
        mesh.kill("peer-1")  # A checkpoint may well be under way.
        mesh.up()
        with mesh.client() as client:
            assert all(client.board.get(f"s/{each}") == value_of(each) for each in range(KEYS))
            assert client.call("echo", a=1) == {"a": 1}

        def has_recorded_steps() -> bool:
            segments = list(place.recording.glob("000002-*.rec"))
            return bool(segments) and bool(recorded_inputs(segments[0]))

        until(has_recorded_steps, "steps behind the large image")
        assert "recording.stopped" not in place.events.read_text()
        assert "checkpoint-failed" not in mesh.log("peer-1")


def recorded_inputs(segment: Path) -> int:
    try:
        return reexecute(segment).inputs
    except NotReplayable:
        return 0
