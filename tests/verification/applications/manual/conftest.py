import pytest

from tests.verification.applications.manual.examples import NOWHERE


@pytest.fixture(autouse=True)
def _in_a_folder_of_its_own_with_no_provider(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OPENAI_AGENTS_DISABLE_TRACING", "1")
    monkeypatch.setenv("MODEL", "scripted")
    monkeypatch.setenv("MODEL_URL", NOWHERE)
    monkeypatch.setenv("MESH_SECRET_MODEL", "a-key-for-tests")
    for provider in ("OPENAI", "ANTHROPIC", "GEMINI"):
        monkeypatch.setenv(f"{provider}_BASE_URL", NOWHERE)
        monkeypatch.setenv(f"{provider}_API_KEY", "a-key-for-tests")
        monkeypatch.setenv(f"MESH_SECRET_{provider}", "a-key-for-tests")
