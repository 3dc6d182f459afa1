"""The peer of the tests that do not make their own."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.clients.fake_peer import FakePeer
from tests.unit.mesh.client.gates import gated_peer


@pytest.fixture
def peer(tmp_path: Path) -> Iterator[FakePeer]:
    with gated_peer(tmp_path) as running:
        yield running
