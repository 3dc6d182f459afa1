"""What `mesh why` prints of a task's story."""

from mesh.cli.tasks.why import task_lines
from tests.unit.mesh.cli.tasks.task_story import story


def test_the_story_of_a_workflow_tells_its_steps_and_the_size_of_its_history() -> None:
    step = {"place": "1", "kind": "ask", "label": "Publish?", "state": "done", "begun": 1.5,
            "ended": 4.0, "by": "ana@peer-2", "task": None}  # fmt: skip
    call = {**step, "place": "2", "kind": "call", "label": "print", "state": "open", "ended": None,
            "by": None, "task": "t2"}  # fmt: skip
    told = story("peer-1") | {"journal": [step] * 29 + [call], "steps": 30, "steps_bytes": 1500}
    lines = task_lines(told)
    at = lines.index("  history: 30 records, 1.5 KiB")
    assert lines[at + 1] == "    … (the newest 20; --json has 30)"
    assert lines[at + 2] == "   +0.500 s  1  question: Publish?, done after 2.500 s, by ana@peer-2"
    assert lines[at + 21] == "   +0.500 s  2  call: print, open, task t2"


def test_the_story_of_an_exclusive_task_tells_its_lease_and_what_it_waits_for() -> None:
    """The key, the token of each attempt, and why it does not run."""
    told = story("peer-1")
    told |= {"state": "accepted", "settled": None, "exclusive": "k", "waits_for": "the electors"}
    told["history"][0]["fencing_token"] = 7340032
    lines = task_lines(told)
    assert "            exclusive: under the lease 'tasks/k'" in lines
    assert any(line.endswith("attempt 1 at peer-1, under token 7340032") for line in lines)
    assert "  waits for the electors" in lines
