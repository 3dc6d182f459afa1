"""The mesh of the token tests."""

import pytest

from tests.support.local_mesh.token_mesh import TokenMesh


@pytest.fixture
def mesh():
    with TokenMesh(agents=[]) as running:
        yield running
