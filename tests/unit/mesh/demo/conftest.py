import pytest


@pytest.fixture(autouse=True)
def _no_pause_between_polls(monkeypatch):
    monkeypatch.setattr("mesh.demo.watching.POLL_S", 0)
