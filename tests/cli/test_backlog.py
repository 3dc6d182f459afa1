"""`mesh backlog` when a partition does not answer."""

import json
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from mesh.cli import fleet


def test_a_partial_count_is_marked_in_json(monkeypatch, capsys) -> None:
    client = SimpleNamespace(ask=lambda *_: {"skills": [{"backlog": 0}], "missing": [3]})
    monkeypatch.setattr(fleet, "client_of", lambda _: nullcontext(client))
    with pytest.raises(SystemExit):
        fleet.backlog(as_json=True)
    assert json.loads(capsys.readouterr().out) == {"backlog": 0, "complete": False}
