"""How `mesh workers` shows the workers of a mesh."""

import json
from contextlib import nullcontext
from types import SimpleNamespace

from mesh.cli.observe import workers_and_backlog


def test_skills_and_labels_are_words_in_the_table_and_lists_in_json(monkeypatch, capsys):
    row = {"name": "spot", "skills": ["a@1", "b@2"], "labels": ["zone=eu"], "why": ""}
    client = SimpleNamespace(ask=lambda _: {"workers": [row], "missing": []})
    monkeypatch.setattr(workers_and_backlog, "client_of", lambda _: nullcontext(client))
    workers_and_backlog.workers()
    assert capsys.readouterr().out.splitlines()[1].split() == ["spot", "a@1", "b@2", "zone=eu"]
    workers_and_backlog.workers(as_json=True)
    assert json.loads(capsys.readouterr().out) == row
