"""The mesh of the token tests."""

import pytest

from tests.tokens.rig import TokenMesh


@pytest.fixture
def mesh():
    with TokenMesh(agents=[]) as running:
        yield running
