"""How `mesh workers` shows the workers of a mesh."""

import json
from contextlib import nullcontext
from types import SimpleNamespace

from mesh.cli import fleet


def test_skills_and_labels_are_words_in_the_table_and_lists_in_json(monkeypatch, capsys):
    row = {"name": "spot", "skills": ["a@1", "b@2"], "labels": ["zone=eu"], "why": ""}
    client = SimpleNamespace(ask=lambda _: {"workers": [row], "missing": []})
    monkeypatch.setattr(fleet, "client_of", lambda _: nullcontext(client))
    fleet.workers()
    assert capsys.readouterr().out.splitlines()[1].split() == ["spot", "a@1", "b@2", "zone=eu"]
    fleet.workers(as_json=True)
    assert json.loads(capsys.readouterr().out) == row
