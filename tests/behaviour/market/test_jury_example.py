"""The manual's jury works as it says, whichever fault strikes it."""

import pytest

from mesh.cli.tasks.why import task_lines
from mesh.client.generated.trace_facts import read_answers
from mesh.testing import LocalMesh, explore
from tests.support.pages import blocks
from tests.support.paths import ROOT

BLOCKS = list(blocks(ROOT / "docs/build/decide.md"))
(SOURCE,) = [block.text for block in BLOCKS if block.file == "claims.py"]
(SHOWN,) = [block.text for block in BLOCKS if block.text.lstrip().startswith("answers:")]
JURORS = ("auditor", "doctor", "lawyer")
example = {"__name__": "claims"}
exec(compile(SOURCE, "claims.py", "exec"), example)
AGENTS = [example[name] for name in ("clerk", *JURORS)]
DISSENT = {"auditor": {"verdict": "clean", "reason": "checked for cash"}}


def settle_split_claim(mesh):
    """Returns the story of a run in which the person has agreed with the majority."""
    handle = mesh.client.submit("settle", claim="whiplash, and no witness")
    mesh.run_until(mesh.questions)
    (question,) = mesh.questions()
    assert question["about"] == {"verdict": "fraud", "dissent": DISSENT}
    mesh.answer(question["id"], "fraud")
    outcome = handle.outcome()
    assert (outcome.value, outcome.incomplete) == (question["about"], False)
    story = mesh.client.why(handle.id)
    return story | {"answers": read_answers(mesh.client.ask, story)}


def test_a_split_jury_asks_a_person_and_shows_who_said_what():
    assert len(SOURCE.splitlines()) < 30
    with LocalMesh(agents=AGENTS, seed=1) as mesh:
        assert mesh.client.call("settle", claim="a dent") == {"verdict": "clean", "dissent": {}}
        assert SHOWN.strip() in "\n".join(task_lines(settle_split_claim(mesh)))
        mesh.run(5)
        scores = {row["agent"]: row["feedback"] for row in mesh.client.records()}
    assert scores == {"auditor": 0.5, "doctor": 1, "lawyer": 1}


def survives(mesh):
    story = settle_split_claim(mesh)
    assert [(each["agent"], each["scores"]) for each in story["answers"]] == [
        ("auditor", [0]), ("doctor", [1]), ("lawyer", [1]),
    ]  # fmt: skip
    assert len(story["children"]) == len(JURORS)
    for child in story["children"]:
        statuses = [attempt["status"] for attempt in mesh.client.why(child)["history"]]
        assert statuses.count("ok") == 1


test_the_jury_survives_faults = explore(agents=AGENTS, runs=3, seed=1)(survives)
test_the_jury_survives_every_fault = pytest.mark.slow(
    explore(agents=AGENTS, runs=150, seed=2)(survives)
)
