"""Runs commands in the test's process."""

from pathlib import Path

import pytest

from tests.support.cli.verbs import Said


@pytest.fixture
def said(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> Said:
    return Said(monkeypatch, capsys, tmp_path)
