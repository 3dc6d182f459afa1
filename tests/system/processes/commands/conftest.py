import pytest

from tests.support.processes.rig import local_mesh


@pytest.fixture(scope="package")
def mesh(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("commands"), 1) as mesh:
        yield mesh
