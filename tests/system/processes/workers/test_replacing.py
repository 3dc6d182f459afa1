"""Agents are replaced while a map runs over them, on real peers."""

import itertools
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes.rig import finish, local_mesh, until

AGENT = """
import os, time
from mesh import Agent, Context
agent = Agent("counter")

@agent.skill(slots=2, retries=0)
def mark(ctx: Context, index: int, folder: str) -> list:
    time.sleep(0.002)
    file = os.open(f"{{folder}}/{{index}}", os.O_CREAT | os.O_EXCL)
    os.close(file)
    return [index, {version}]
"""
ENOUGH = 200


@pytest.mark.slow
def test_a_reload_follows_a_link_that_was_repointed_and_a_restart_does_not(tmp_path: Path) -> None:
    for version, code in ((1, AGENT), (2, AGENT), (3, "raise RuntimeError('out of ink')")):
        (tmp_path / str(version)).mkdir()
        (tmp_path / f"{version}/counter.py").write_text(code.format(version=version))
    link, numbers = tmp_path / "current", itertools.count()
    link.symlink_to("1")

    def deploy(release):
        (tmp_path / "next").symlink_to(release)
        (tmp_path / "next").replace(link)

    with local_mesh(tmp_path, 1, [f"{link}/counter.py"]) as mesh, mesh.client() as client:

        def answering():
            return client.call("mark", index=next(numbers), folder=str(tmp_path / "1"))[1]

        assert answering() == 1
        deploy("2")
        (worker,) = mesh.workers("peer-1")
        worker.kill()
        until(lambda: "worker-ended" in mesh.log("peer-1"), "the peer to notice")
        assert answering() == 1
        row = mesh.cli("reload", "--all", "--agents", f"{link}/counter.py").row
        assert (row["target"], answering()) == (str((link / "counter.py").resolve()), 2)
        for broken in ("3", "missing"):
            deploy(broken)
            assert not mesh.cli("reload", "--all", expect=1).row["replaced"]
        assert answering() == 2
        deploy("1")
        mesh.cli("reload", "--all")
        assert answering() == 1


@pytest.mark.slow
def test_a_map_goes_on_while_its_agents_are_replaced(tmp_path: Path) -> None:
    file, marks = tmp_path / "counter.py", tmp_path / "marks"
    marks.mkdir()
    file.write_text(AGENT.format(version=1))
    with local_mesh(tmp_path, 2, [str(file)]) as mesh, mesh.client("peer-1") as client:
        workers = {worker.pid for name in mesh.names() for worker in mesh.workers(name)}
        given = replaced_at = 0
        reloading = None

        def inputs() -> Iterator[dict[str, Any]]:
            nonlocal given
            while not replaced_at or given < replaced_at + ENOUGH:
                yield {"index": given, "folder": str(marks)}
                given += 1

        done = []
        for result in client.map("mark", inputs()):
            done.append(result)
            if len(done) == ENOUGH:
                file.write_text(AGENT.format(version=2))
                reloading = mesh.start_cli("reload", "--all")
            if reloading is not None and not replaced_at and reloading.poll() is not None:
                replaced_at = given
        assert reloading is not None
        rows = [(row["peer"], row["replaced"]) for row in finish(reloading).rows]
        assert rows == [("peer-1", True), ("peer-2", True)]
        # Each handler makes a file that must not be there, and is not tried again.
        assert [index for index, _ in done] == list(range(given))
        assert len(os.listdir(marks)) == given
        assert {version for _, version in done[:ENOUGH]} == {1}
        assert {version for _, version in done[-ENOUGH:]} == {2}
        until(
            lambda: not workers & {w.pid for name in mesh.names() for w in mesh.workers(name)},
            "the old workers to end",
        )
        file.write_text("raise RuntimeError('out of ink')\n")
        ran = mesh.cli("reload", "--all", expect=1)
        assert "out of ink" in ran.row["error"]
        assert "peer-1 keeps its previous agents; the remaining peers were not reloaded" in ran.err
        assert client.call("mark", index=given, folder=str(marks)) == [given, 2]
        for worker in mesh.workers("peer-2"):
            worker.kill()
        told = {"agent": "counter.py", "reason": "RuntimeError: out of ink"}
        until(lambda: mesh.cli("peers").rows[1]["ailing"] == [told], "its next one to fail")
        watching = mesh.start_cli("reload", "--all", "--watch")
        assert watching.stderr is not None
        assert watching.stdout is not None
        assert watching.stderr.readline().startswith("watching")
        file.write_text(AGENT.format(version=3))
        assert [json.loads(watching.stdout.readline())["replaced"] for _ in "12"] == [True] * 2
        assert client.call("mark", index=given + 1, folder=str(marks)) == [given + 1, 3]
        watching.send_signal(signal.SIGINT)
        assert finish(watching).status == 0
