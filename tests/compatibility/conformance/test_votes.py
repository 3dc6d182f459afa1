"""Votes that released commits made, and the vectors of the later versions of the request.

They are proof for ever, also where answers are compared otherwise today: commit 08ce342 took
``10²`` for ``102``, and this is what was agreed. Its file never changes.
"""

import json
from pathlib import Path

import pytest

from mesh.cli.data.decisions import verify
from mesh.runtime.local_server.views.certificates import read_decision
from mesh.storage.keys import create_key
from mesh.testing import replay
from protocols.identity import text_id
from protocols.voting.certificate import CertificateRefused
from protocols.voting.requests import Request, Request2, Request3, Request4
from tests.compatibility.conformance import other_language, recorded_votes
from tests.support.protocols.voting_machines import BALLOT_MESH, BallotMesh

FROZEN = Path(__file__).parent / "frozen"
CASES = [json.loads(line) for line in (FROZEN / "ballots.jsonl").read_text().splitlines()]
"""Commit a242b26d made those of mesh version 9, and commit fee129476 that of version 14."""
FORMS = {9: Request, 10: Request2, 14: Request3, 15: Request4}
FIRST = json.loads((FROZEN / "released_certificates.json").read_text("utf-8"))
"""What four real peers of commit 08ce342 settled, and what its `mesh verify --json` said."""
MESH = bytes.fromhex(FIRST["mesh"])


def test_a_recorded_decision_replays():
    assert replay(FROZEN / "votes_a242b26d.json", recorded_votes.agent).outcome == "returned"


@pytest.mark.parametrize("case", CASES)
def test_a_certificate_says_what_it_said_and_is_still_made_so(case):
    file = bytes.fromhex(case["file"])
    told = read_decision(file, BALLOT_MESH, bytes.hex)
    # That commit called the leading answer a choice, even if it was not certified.
    says = {"leading" if key == "choice" else key: it for key, it in case["says"].items()}
    assert {key: told[key] for key in says} == says
    assert told["choice"] == (told["leading"] if told["status"] == "certified" else None)
    if told["rule"] == "majority":
        assert other_language.verify(file, BALLOT_MESH)["status"] == told["status"]
    mesh = BallotMesh(4, form=FORMS[case["mesh_version"]])
    for peer, answer in zip(mesh.peers, case["answers"], strict=True):
        peer.answer = ... if answer == "(hangs)" else answer
    mesh.open(**case["how"])
    mesh.run()
    assert mesh.peers[0].decided[0].certificate == file


@pytest.mark.parametrize("text", [b"Reject: no", b"/Data/Q3", b"APPROVE"])
def test_invalid_answers_and_spellings_cannot_be_altered(text):
    files = (bytes.fromhex(case["file"]) for case in CASES)
    file = next(file for file in files if text in file)
    with pytest.raises(CertificateRefused):
        read_decision(file.replace(text, text.swapcase()), BALLOT_MESH, bytes.hex)


@pytest.mark.parametrize("case", FIRST["good"], ids=lambda case: str(case["name"]))
def test_a_certificate_of_the_first_release_says_what_it_said(case):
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
    (case,) = (case for case in FIRST["good"] if case["name"] == name)
    (tmp_path / "a.cert").write_bytes(bytes.fromhex(case["file"]))
    create_key(tmp_path / "root.pub", "root-public", MESH)
    verify(tmp_path / "a.cert", mesh=tmp_path / "root.pub")
    assert said in capsys.readouterr().err
