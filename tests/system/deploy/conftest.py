import contextlib

import pytest

from tests.support.namespaces.lan import lan
from tests.system.deploy.containers import Engine


@pytest.fixture
def engine(tmp_path):
    with lan(tmp_path) as network, contextlib.closing(Engine(network, tmp_path)) as made:
        yield made
