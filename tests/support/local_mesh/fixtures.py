"""Fixtures for tests with `LocalMesh`. A folder's `conftest.py` imports them."""

import pytest

from mesh.agent import Agent
from tests.support.local_mesh.agents import diary


@pytest.fixture(autouse=True)
def _an_empty_diary() -> None:
    diary.clear()


@pytest.fixture
def agent() -> Agent:
    """An agent without skills, for a test that declares its own."""
    return Agent("shop")
