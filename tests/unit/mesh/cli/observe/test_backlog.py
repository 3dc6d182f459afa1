"""`mesh backlog` when a partition does not answer."""

import json
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from mesh.cli.observe import workers_and_backlog


def test_a_partial_count_is_marked_in_json(monkeypatch, capsys) -> None:
    client = SimpleNamespace(ask=lambda *_: {"skills": [{"backlog": 0}], "missing": [3]})
    monkeypatch.setattr(workers_and_backlog, "client_of", lambda _: nullcontext(client))
    with pytest.raises(SystemExit):
        workers_and_backlog.backlog(as_json=True)
    assert json.loads(capsys.readouterr().out) == {"backlog": 0, "complete": False}
