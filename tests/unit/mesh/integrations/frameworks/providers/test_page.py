"""The manual's examples for Anthropic and Gemini run on a real peer, against a mock server."""

import re
from importlib.util import find_spec

import pytest

from tests.support.frameworks.providers import WHOLE, reply
from tests.support.pages import blocks
from tests.support.paths import ROOT
from tests.support.processes.rig import local_mesh

PAGE = ROOT / "docs" / "build" / "use-models.md"
APIS = {"claude": "anthropic", "gemini": "gemini", "both": "chat"}
EXAMPLES = {block.file: block.text for block in blocks(PAGE) if block.file.startswith(tuple(APIS))}
KEYS = {
    "anthropic": ["ANTHROPIC_API_KEY"],
    "gemini": ["GOOGLE_API_KEY"],
    "chat": ["MESH_SECRET_ANTHROPIC", "MESH_SECRET_GEMINI"],
}


@pytest.mark.processes
@pytest.mark.parametrize("file", EXAMPLES)
def test_an_example_asks_its_provider_with_the_documented_key(file, model, tmp_path, monkeypatch):
    api = APIS[file.partition("_")[0]]
    if api == "gemini" and find_spec("langchain_google_genai") is None:
        pytest.skip("only `make newest` has Gemini's client")
    model.script = lambda request: reply(api, "whole", is_streamed=request.get("stream"))
    # As their proxy, the mock server also turns away clients that ignore the other variables.
    for name in ("ANTHROPIC_BASE_URL", "GOOGLE_GEMINI_BASE_URL", "https_proxy", "HTTPS_PROXY"):
        monkeypatch.setenv(name, model.url.removesuffix("/v1"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    for name in KEYS[api]:
        assert f"`{name}`" in PAGE.read_text("utf-8")
        monkeypatch.setenv(name, f"value-of-{name}")
    (tmp_path / file).write_text(re.sub(r'https://[^"]+', model.url, EXAMPLES[file]))

    with local_mesh(tmp_path, 1, [str(tmp_path / file)]) as mesh, mesh.client() as client:
        limited = client.options(budget={"tokens": 20000}, retries=0)
        assert limited.call("ask", prompt="May I return a used kettle?") == WHOLE
    assert "kettle" in str(model.requests[0])
    for name, headers in zip(KEYS[api], model.headers, strict=True):
        assert f"value-of-{name}" in str(headers)
