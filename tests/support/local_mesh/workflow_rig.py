"""What the tests of workflows in a simulated mesh share: effects, outages and waiting."""

from typing import Any

from mesh.agent import NoRetry
from mesh.client import Handle
from mesh.core.settings import CoreSettings
from mesh.testing import LocalMesh
from simulations.executor.hosted_agents import Hosts
from tests.support.local_mesh.agents import diary

DAY_S = 24 * 3600
REPAIRED = "(repaired)"


def do(effect: str) -> str:
    """A step that changes the outside world."""
    diary.append(effect)
    return effect


def do_slowly(effect: str) -> str:
    """The same, but its value is recorded ten virtual seconds later."""
    return do(effect)


def do_if_repaired(effect: str) -> str:
    """A step that fails for good until the test calls `repair`."""
    if REPAIRED not in diary:
        raise NoRetry(f"cannot {effect}")
    return do(effect)


def repair() -> None:
    diary.append(REPAIRED)


def effects() -> list[str]:
    return [line for line in diary if line != REPAIRED]


def local_mesh(agents: Hosts, peers: int = 1, seed: int = 1, **settings: Any) -> LocalMesh:
    return LocalMesh(
        peers=peers,
        agents=agents,
        seed=seed,
        takes={do_slowly: 10},
        patience=600,
        settings=CoreSettings(**settings) if settings else None,
    )


def state(mesh: LocalMesh, task: Handle[Any] | str) -> str:
    return mesh.client.task(task if isinstance(task, str) else task.id)["state"]


def until_suspended(mesh: LocalMesh, run: Handle[Any]) -> None:
    mesh.run_until(lambda: state(mesh, run) == "waiting" and not mesh.running(run))


def ended(mesh: LocalMesh, task: Handle[Any] | str) -> dict[str, Any]:
    """Wait until a task has ended, also after a redrive, and return all that is known of it."""
    mesh.run_until(lambda: state(mesh, task) not in ("accepted", "running", "waiting"))
    return mesh.client.why(task if isinstance(task, str) else task.id)


def result(mesh: LocalMesh, task: Handle[Any] | str) -> Any:
    told = ended(mesh, task)
    assert told["state"] == "done", told["error"]
    return told["result"]


def children(mesh: LocalMesh, run: Handle[Any]) -> list[str]:
    """The states of the tasks that a run has started, sorted."""
    return sorted(task["state"] for task in mesh.client.tasks() if task["parent"] == run.id)


def answer(mesh: LocalMesh, text: str, value: Any) -> None:
    """Wait for the question with this text, and answer it."""

    def found() -> list[str]:
        return [each["id"] for each in mesh.questions() if each["question"] == text]

    mesh.run_until(found)
    mesh.answer(found()[0], value)


def restart_all(mesh: LocalMesh) -> None:
    """Kill every peer, and start them again from their disks."""
    for peer in mesh.peers:
        mesh.kill(peer)
    for peer in mesh.peers:
        mesh.restart(peer)
    mesh.run(5)
