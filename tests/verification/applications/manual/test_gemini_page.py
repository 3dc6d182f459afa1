"""The manual's agents for Gemini give their answer under faults. `make newest` runs this too."""

import pytest

from mesh.testing import ScriptedModel
from tests.verification.applications.manual.examples import NOWHERE, explored, load


@pytest.mark.parametrize("file", ["gemini_agent.py", "gemini_graph.py"])
def test_gemini_answers(file, monkeypatch, run_seed):
    pytest.importorskip("langchain_google_genai", reason="only `make newest` has Gemini's client")
    monkeypatch.setenv("GOOGLE_GEMINI_BASE_URL", NOWHERE)

    def test_an_answer(mesh, app):
        assert mesh.client.call("ask", prompt="May I return a kettle?") == "You may not."

    app = load("build/use-models.md", [f"# {file}"], monkeypatch)
    explored(test_an_answer, app, run_seed, model=ScriptedModel("You may not."))
