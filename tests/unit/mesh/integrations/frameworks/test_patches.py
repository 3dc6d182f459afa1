"""A release of a library that lacks what we patch fails at import, and says what to do."""

import runpy
from pkgutil import resolve_name

import pytest

from mesh.integrations.durable.extras import needs_extra
from mesh.packages.patching import Library, UnsupportedRelease
from tests.support.paths import ROOT

CASES = [
    ("langgraph", "langgraph", "langgraph.pregel._runner:PregelRunner", "commit"),
    ("openai_agents", "openai-agents", "agents.run", "run_single_turn"),
    ("pydantic_ai", "pydantic-ai-slim", "pydantic_ai._utils", "group_by_temporal"),
    ("durable", "openai", "openai._base_client:SyncAPIClient", "request"),
]


@pytest.mark.parametrize(("package", "library", "owner", "name"), CASES)
@pytest.mark.parametrize("fault", ["is missing", r"takes \(other\) instead"])
def test_a_changed_function_is_named(package, library, owner, name, fault, monkeypatch):
    if "request" in vars(client := resolve_name("openai:OpenAI")):
        monkeypatch.delattr(client, "request")
    if fault == "is missing":
        monkeypatch.delattr(resolve_name(owner), name)
    else:
        monkeypatch.setattr(resolve_name(owner), name, lambda other: None)
    expected = rf"with {library} \d.*{name} {fault}.*pip install 'stigmesh\[extra\]'"
    with pytest.raises(ImportError, match=expected), needs_extra("extra"):
        runpy.run_path(ROOT / "mesh" / "integrations" / package / "patches.py")


def test_a_new_parameter_is_refused_unless_the_wrapper_passes_it_on():
    Library("pytest").find("textwrap:indent", "text prefix ...")
    with pytest.raises(UnsupportedRelease, match="predicate"):
        Library("pytest").find("textwrap:indent", "text prefix")


def test_a_missing_attribute_is_named():
    with pytest.raises(UnsupportedRelease, match=r"has no height\."):
        Library("pytest").expect_attributes("textwrap:TextWrapper", "width height")
