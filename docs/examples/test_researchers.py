"""Tests of researchers.py, with a scripted model in place of the real one."""

from typing import get_args

import pytest
import researchers

from mesh import TaskFailed
from mesh.testing import LocalMesh

QUESTION, FURTHER = "What causes tides?", "When are spring tides?"
MOON = "The pull of the moon causes tides."
BULGES = "The sea bulges on both sides of the earth."
SPRING = "Spring tides come at full moon and new moon."
INVENTED = "Whales push the water about."
AGENTS = [each for each in vars(researchers).values() if isinstance(each, researchers.Agent)]


def script(prompt):
    """Invents a sentence in the first draft, and makes one reviewer misread the second section."""
    if "two short questions" in prompt:
        return {"questions": [FURTHER, QUESTION]}
    if "Which question" in prompt:
        return {"value": QUESTION if MOON in prompt else "How bright is the night?"}
    if "yes or no" in prompt:
        return {"value": "yes"}
    if FURTHER in prompt:
        return SPRING
    return BULGES if "does not say" in prompt else f"{MOON} {INVENTED}"


class Scripted:
    """A fake model with the one method that the agents call."""

    def ask_sync(self, prompt, type=None, **_):
        """Returns the script's answer as the requested type."""
        said = script(prompt)
        if type is researchers.Plan:
            return type(**said)
        return said["value"] if type else said


def write_documents(folder):
    folder.mkdir()
    (folder / "moon.md").write_text(f"# Tides\n\n{MOON}\n{BULGES}\n")
    (folder / "spring.py").write_text(f'def spring():\n    """{SPRING} <b>Mind</b> them."""\n')
    (folder / "broken.py").write_bytes(b"tides = (\0\xff")
    return str(folder)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(researchers, "model", Scripted())
    return write_documents(tmp_path / "documents")


@pytest.mark.parametrize("answer", ["yes", "no"])
def test_the_report_has_what_is_backed_and_approved_though_a_peer_dies(folder, answer):
    with LocalMesh(peers=4, agents=AGENTS, takes={"write": 10}) as mesh:
        handle = mesh.client.submit("research", question=QUESTION, folder=folder)
        mesh.run(15)
        mesh.kill(mesh.running(handle)[0])
        mesh.run_until(mesh.questions)
        (question,) = mesh.questions()
        assert question["about"]["text"] == SPRING
        mesh.answer(question["id"], answer)
        report = handle.result()
    assert f"**In short:** {MOON} [1]\n\n{BULGES} [1]" in report["text"]
    assert INVENTED not in report["text"]
    assert " <b>" not in report["text"]
    assert (SPRING in report["text"]) == (answer == "yes")
    assert report["sources"] == ["moon.md:3", "spring.py:2"][: 2 if answer == "yes" else 1]


@pytest.mark.parametrize("is_approved", [True, False])
def test_a_writer_that_keeps_inventing_has_to_quote(folder, monkeypatch, is_approved):
    def stubborn(prompt, type=None, **_):
        if "Quote the sentence" in prompt:
            return get_args(type)[0]
        if "yes or no" in prompt:
            return "no"
        if type is researchers.Plan:
            return type([])
        if type or "one short sentence" in prompt:
            return MOON if is_approved else INVENTED
        return f"{INVENTED} The pull of the moon never causes tides."

    monkeypatch.setattr(researchers.model, "ask_sync", stubborn)
    with LocalMesh(agents=AGENTS) as mesh:
        report = mesh.client.call("research", question=QUESTION, folder=folder)
    assert (f"{MOON} [1]" if is_approved else "No answer passed the review") in report["text"]
    assert f"after draft {researchers.ROUNDS}" in report["text"]
    assert "Whales" not in report["text"]
    assert "never" not in report["text"]


@pytest.mark.parametrize("question", ["Who bakes bread?", '"* OR (', "?"])
def test_a_question_that_no_document_touches_is_turned_down(folder, question):
    with LocalMesh(agents=AGENTS) as mesh, pytest.raises(TaskFailed, match="try other words"):
        mesh.client.call("research", question=question, folder=folder)


@pytest.mark.slow
def test_without_a_folder_the_documents_of_python_are_searched():
    with LocalMesh(agents=AGENTS) as mesh:
        found = mesh.client.call("search", question="How does the with statement work?")
    assert "context manager" in found[0]["text"]
