"""Puts the marks of `tests/support/tasks/stores.py` into effect."""

import pytest

from tests.support.tasks.mesh import Mesh


@pytest.fixture(autouse=True)
def task_store(request, monkeypatch):
    if getattr(request, "param", "partition") == "local":
        monkeypatch.setattr(Mesh, "is_founded_by_default", False)
