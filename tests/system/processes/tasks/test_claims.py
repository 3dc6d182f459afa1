"""Tasks that are claimed from the blackboard, on real peers of which one is killed."""

from pathlib import Path

import pytest

from mesh.cli.tasks.why import task_lines
from mesh.client import Handle
from tests.support.processes.rig import LANES, PATIENCE_S, local_mesh, until

BATCH = 20


@pytest.mark.slow
def test_claimed_work_is_done_though_a_claimer_is_killed(tmp_path: Path) -> None:
    with local_mesh(tmp_path, 4, [LANES]) as mesh, mesh.client("peer-1") as client:
        view = client.options(strategy="board", deadline=PATIENCE_S)
        durations: list[float] = []
        tasks: list[Handle[float]] = []

        def runs_at_the_victim() -> bool:
            """Submits more each time, because a busy machine may be too slow to see it."""
            more = [0.3 + len(durations) / 100 + n / 1000 for n in range(BATCH)]
            durations.extend(more)
            tasks.extend(view.submit("hold", seconds=seconds) for seconds in more)
            newest = reversed(tasks[-BATCH:])
            attempts = (each for task in newest for each in client.why(task.id)["history"])
            return any((each["peer"], each["status"]) == ("peer-3", "running") for each in attempts)

        until(runs_at_the_victim, "peer-3 has claimed something")
        mesh.kill("peer-3")
        assert [task.result(PATIENCE_S) for task in tasks] == durations
        stories = [client.why(task.id) for task in tasks]
        assert {story["strategy"] for story in stories} == {"board"}
        assert not any(story["lots"] for story in stories)
        assert len({story["producer"] for story in stories}) > 1
        for story in stories:
            claims = {each["lot"]: each["claims"] for each in story["claims"]}
            for attempt in story["history"]:
                given = {each["peer"]: each["given"] for each in claims[attempt["lot"]]}
                assert given[attempt["peer"]] >= 1, "only who claimed is sent a task"
        lines = task_lines(stories[0])
        assert any("offered on the blackboard" in line for line in lines)
        assert any("claims 1 place" in line for line in lines)
