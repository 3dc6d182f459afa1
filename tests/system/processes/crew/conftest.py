import pytest

from tests.support.crews.project import Project


@pytest.fixture
def shop(tmp_path):
    with Project(tmp_path) as project:
        yield project
