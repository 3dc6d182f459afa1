import pytest

from tests.support.frameworks.scripted_model import ScriptedModel


@pytest.fixture(scope="package", autouse=True)
def nothing_is_uploaded_or_skipped():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OPENAI_AGENTS_DISABLE_TRACING", "1")
        patch.setenv("LANGSMITH_TRACING", "false")
        patch.setenv("LANGCHAIN_TRACING_V2", "false")
        patch.setenv("PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS", "1")
        yield


@pytest.fixture
def model():
    with ScriptedModel([]) as model:
        yield model
