"""Which workers are started again when they end."""

from pathlib import Path

import pytest
import trio

from mesh.local.workers.worker_command import EXIT_BAD_AGENT
from mesh.runtime.workers.worker_process import EXIT_NO_PYTHON, WorkerProcess
from tests.support.transport.transport_rig import eventually

STATUSES = (EXIT_BAD_AGENT, EXIT_NO_PYTHON)


def worker_that_ends_with(status: int, folder: Path) -> WorkerProcess:
    """Its process lives until there is a file `end`."""
    python, file = folder / "python", folder / "agent.py"
    python.write_text(f"#!/bin/sh\nuntil [ -e {folder}/end ]; do sleep 0.01; done\nexit {status}\n")
    python.chmod(0o700)
    file.touch()
    return WorkerProcess(str(file), socket=folder / "s.sock", logs=folder, python=str(python))


@pytest.mark.parametrize("status", STATUSES)
async def test_an_agent_that_ran_is_started_again_whatever_it_exits_with(
    tmp_path: Path, status: int
) -> None:
    worker = worker_that_ends_with(status, tmp_path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.run)
        await eventually(lambda: worker.pid != 0)
        worker.ready()
        (tmp_path / "end").touch()
        await eventually(lambda: worker.restarts == 1)
        (tmp_path / "end").unlink()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("status", STATUSES)
async def test_an_agent_that_cannot_begin_is_not(tmp_path: Path, status: int) -> None:
    worker = worker_that_ends_with(status, tmp_path)
    (tmp_path / "end").touch()
    with trio.fail_after(10):
        await worker.run()
    assert (worker.state, worker.restarts) == ("failed", 0)


def test_only_an_agent_that_waits_for_its_first_use_sleeps(tmp_path: Path) -> None:
    """Else a peer would be ready, and abstain from ballots, before its agents have started."""
    states = [
        WorkerProcess("agent.py", socket=tmp_path, logs=tmp_path, lazy=lazy).state
        for lazy in (True, False)
    ]
    assert states == ["asleep", "starting"]
