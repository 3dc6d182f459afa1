"""Without the releases in its history, a checkout cannot test against them, and says so."""

import pytest

from tests.support.releases.release import LAST_WITH_SHARDS, RELEASES


@pytest.fixture(scope="session", autouse=True)
def _history():
    for release in (*RELEASES, LAST_WITH_SHARDS):
        if not release.is_in_history():
            pytest.skip(f"the released commit {release.commit} is not in this checkout's history")
