"""A run of hundreds of steps, whose peers are killed each second, and then all at once."""

import contextlib
import random
import signal
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from mesh.client import Client, MeshError
from tests.support.processes.rig import AGENTS, LocalMesh, local_mesh, until

ROUNDS, EACH = 10, 20
BLOWS = 60
ENDED_S = 300.0
"""A busy machine takes its time to start eight peers again."""


@contextlib.contextmanager
def somebody_answers(mesh: LocalMesh) -> Iterator[None]:
    """Answers each question with the number that it begins with, as long as any peer lives."""
    is_over = threading.Event()

    def answer() -> None:
        while not is_over.wait(0.2):
            with contextlib.suppress(MeshError, TimeoutError), mesh.client() as client:
                for question in client.questions():
                    value = int(question["question"].partition(":")[0])
                    client.answer(question["id"], value)

    thread = threading.Thread(target=answer)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def begin(mesh: LocalMesh, path: Path, seconds: float) -> str:
    with mesh.client() as client:
        inputs = {"path": str(path), "rounds": ROUNDS, "each": EACH, "seconds": seconds}
        return client.submit("campaign", **inputs).id


def seen(mesh: LocalMesh, task: str) -> dict[str, Any]:
    """All that is known of a task; nothing where nobody can say it now."""
    with contextlib.suppress(MeshError, TimeoutError), mesh.client() as client:
        return client.why(task)
    return {}


def fire(mesh: LocalMesh, task: str, rng: random.Random) -> None:
    """Kills a peer each second, the workflow's own first, and starts it again at once."""

    def start_again(name: str) -> None:
        until(lambda: not mesh.pid(name), f"{name} to be gone")
        mesh.start([name])

    until(lambda: seen(mesh, task).get("peer"), "the workflow to run")
    victim = seen(mesh, task).get("peer") or "peer-1"
    with ThreadPoolExecutor() as restarts:
        for _ in range(BLOWS):
            if victim:
                mesh.signal(victim, signal.SIGKILL)
                restarts.submit(start_again, victim)
            time.sleep(1)
            # A busy machine may not have started any of them again.
            victim = rng.choice([name for name in mesh.names() if mesh.pid(name)] or [""])


def kill_all(mesh: LocalMesh) -> None:
    until(lambda: all(map(mesh.pid, mesh.names())), "all to be started")
    for name in mesh.names():
        mesh.signal(name, signal.SIGKILL)
    until(lambda: not any(map(mesh.pid, mesh.names())), "all to be gone")
    mesh.up()


def begun(path: Path) -> dict[str, list[float]]:
    """When everything began that wrote a line, by what it was."""
    times = defaultdict(list)
    for line in path.read_text(encoding="utf-8").splitlines():
        key, _, at = line.partition(" ")
        times[key].append(float(at))
    return times


def works(client: Client) -> list[dict[str, Any]]:
    return [peer["work"] for peer in client.peers() if "work" in peer]


@pytest.mark.slow
def test_a_run_comes_out_as_without_faults_and_nothing_that_finished_runs_again(
    tmp_path: Path,
) -> None:
    rng = random.Random(20)
    with (
        local_mesh(tmp_path, 8, [str(AGENTS / "workflows/campaign.py")]) as mesh,
        somebody_answers(mesh),
    ):
        calm = begin(mesh, tmp_path / "calm", 0.0)
        until(lambda: seen(mesh, calm).get("state") == "done", "the calm run", ENDED_S)
        expected = seen(mesh, calm)["result"]
        assert len(expected) == ROUNDS

        path = tmp_path / "marks"
        task = begin(mesh, path, 1.5)
        fire(mesh, task, rng)
        kill_all(mesh)
        until(lambda: seen(mesh, task).get("state") == "done", "the run to end", ENDED_S)
        story = seen(mesh, task)
        assert story["result"] == expected
        assert len(story["history"]) > 1, "no blow hit the workflow"

        times = begun(path)
        steps = [step for step in story["journal"] if step["kind"] in ("call", "note")]
        assert len(steps) == ROUNDS * (EACH + 1)
        for step in steps:
            runs = times.pop(step["task"] or f"{task}/{step['place']}")
            assert max(runs) <= step["ended"], f"{step} had finished, and ran again: {runs}"
        assert not times, "somebody else ran, too"

        for name in mesh.names():
            until(lambda: mesh.status(name).get("work"), f"{name} to answer")  # noqa: B023
            work = mesh.status(name)["work"]
            assert (work["open"], work["running"], work["waiting"]) == (0, 0, 0), name
        with mesh.client() as client:
            assert client.questions() == []
