import time

import pytest

from mesh.crew.backlog.versions import AGREE_S, REFRESH_S, Versions
from mesh.crew.errors import CrewError


class File:
    """A backlog in virtual time, whose `refresh` writes `fetched`, and then ends with `failure`."""

    def __init__(self, path, *, refreshes):
        self.path, self.now, self.warnings = path, 0.0, []
        self.fetched, self.failure = "first", ""
        path.write_text("first")
        refresh = self._refresh if refreshes else None
        self.versions = Versions(path, refresh, self.warnings.append, lambda: self.now)

    def _refresh(self):
        self.path.write_text(self.fetched)
        return self.failure

    def look(self):
        self.now += AGREE_S
        return self.versions.poll()

    def minute(self):
        self.now += REFRESH_S
        self.versions.poll()
        while not self.versions.is_settled:
            time.sleep(0.001)
            self.now += AGREE_S / 100
            self.versions.poll()
        return self.versions.latest


def test_a_version_counts_once_two_reads_agree(tmp_path):
    file = File(tmp_path / "backlog.md", refreshes=False)
    for text in ("", "sec", "second"):
        file.path.write_text(text)
        assert (file.look(), file.versions.is_settled) == (False, False)

    assert (file.look(), file.look(), file.versions.latest) == (True, False, b"second")
    assert file.versions.is_settled


def test_a_failing_refresh_changes_nothing_and_is_said_once(tmp_path):
    file = File(tmp_path / "issues.json", refreshes=True)
    file.failure = "it is down"
    for file.fetched in ("[]", "[]", "page one"):
        assert (file.minute(), file.look(), file.look()) == (b"first", False, False)
    assert len(file.warnings) == 1

    file.failure = ""
    assert file.minute() == b"page one"
    assert file.warnings[1:] == ["`refresh` works again"]
    file.versions.close()


def test_a_run_does_not_begin_from_what_a_failed_refresh_has_left(tmp_path):
    with pytest.raises(CrewError, match="it is down"):
        Versions(tmp_path / "issues.json", lambda: "it is down", print)


def test_a_run_goes_on_with_a_known_version_while_refresh_fails(tmp_path):
    (path := tmp_path / "issues.json").write_text("[]")
    warnings, now = [], [0.0]

    versions = Versions(path, lambda: "it is down", warnings.append, lambda: now[0], b"known")

    for now[0] in (AGREE_S, 2 * AGREE_S):
        assert (versions.poll(), versions.is_settled, versions.latest) == (False, True, b"known")
    assert ["as the last run had it: it is down" in each for each in warnings] == [True]


def test_a_landing_gets_a_refresh_out_of_turn_which_counts_only_once_it_is_read(tmp_path):
    file = File(tmp_path / "issues.json", refreshes=True)
    versions, file.fetched = file.versions, "closed"

    while versions.checked < 0:
        assert versions.latest == b"first"
        versions.wanted = file.now  # Further changes keep passing their tests.
        time.sleep(0.001)
        file.now += AGREE_S / 1000
        versions.poll()

    assert (versions.latest, file.now < REFRESH_S) == (b"closed", True)
    versions.close()
