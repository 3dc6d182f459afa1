import contextlib

import pytest

from tests.deploy.containers import Engine
from tests.namespaces.lan import lan


@pytest.fixture
def engine(tmp_path):
    with lan(tmp_path) as network, contextlib.closing(Engine(network, tmp_path)) as made:
        yield made
