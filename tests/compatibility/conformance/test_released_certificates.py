"""Certificates that commit 08ce342 made, and what its `mesh verify --json` said of each.

Four real peers settled them. They are proof for ever, also where answers are compared otherwise
today: ``10²`` was ``102`` then, and this is what was agreed. The file never changes.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from mesh.cli.data.decisions import verify
from mesh.runtime.local_server.views.certificates import read_decision
from mesh.storage.keys import create_key
from protocols.identity import text_id
from tests.compatibility.conformance import other_language

VECTORS = json.loads(
    (Path(__file__).parent / "frozen/released_certificates.json").read_text("utf-8")
)
MESH = bytes.fromhex(VECTORS["mesh"])


@pytest.mark.parametrize("case", VECTORS["good"], ids=lambda case: str(case["name"]))
def test_it_says_what_it_said(case: dict[str, Any]) -> None:
    data = bytes.fromhex(case["file"])
    told = read_decision(data, MESH, text_id)
    assert {key: told.get(key) for key in case["says"]} == case["says"]
    if told["rule"] == "majority":
        read = other_language.verify(data, MESH)
        assert (read["status"], read["margin"]) == (told["status"], told["margin"])


@pytest.mark.parametrize(
    ("name", "said"),
    [("10² for 102", "answers such as 10²"), ("a median of tiny numbers", "to millionths")],
)
def test_the_verb_says_by_which_rule_answers_were_the_same(tmp_path, capsys, name, said):
    (case,) = (case for case in VECTORS["good"] if case["name"] == name)
    (tmp_path / "a.cert").write_bytes(bytes.fromhex(case["file"]))
    create_key(tmp_path / "root.pub", "root-public", MESH)
    verify(tmp_path / "a.cert", mesh=tmp_path / "root.pub")
    assert said in capsys.readouterr().err
