import pytest

from tests.support.frameworks.scripted_model import ScriptedModel

KEY = "a-key-for-tests"


@pytest.fixture
def readers_model(monkeypatch):
    """A server on loopback in place of the model that the swarm tutorial has its reader choose."""
    with ScriptedModel([{"value": "renew the certificate"}], key=KEY) as model:
        monkeypatch.setenv("MODEL", "scripted")
        monkeypatch.setenv("MODEL_URL", model.url)
        monkeypatch.setenv("MESH_SECRET_MODEL", KEY)
        yield model
