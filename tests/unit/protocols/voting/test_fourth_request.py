"""The fourth version of the request: its gate, and what a liar can sign under it."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh.runtime.local_server.views.certificates import read_decision
from protocols.errors import Refused
from protocols.sources import of_peers
from protocols.versions import ActiveVersion
from protocols.voting.answers import (
    CHOICE_LIMIT,
    SignedAnswer,
    is_choice,
    sign_answer,
    with_sources,
)
from protocols.voting.ballot import question_of
from protocols.voting.ballots import Ballots
from protocols.voting.commands import AdoptElectorate, OpenBallot
from protocols.voting.electorate import open_bundle
from protocols.voting.messages import AnswerShown, Question
from protocols.voting.normalising import choice_of, normalised
from protocols.voting.requests import Request3, decode_request
from protocols.wire import encode
from tests.support.protocols.voting_machines import BALLOT_MESH, BallotMesh, bundle, signer
from tests.unit.protocols.voting.electorates import NOW

ROLL = open_bundle(bundle(4), BALLOT_MESH, signer(0))
THIRD, FOURTH = (
    question_of(OpenBallot(1, "review", "1", b""), ROLL, 1, signer(0), it)[1]
    for it in (False, True)
)


def test_a_mesh_that_is_not_finalised_asks_as_the_last_release_does():
    ballots = Ballots(signer(0), BALLOT_MESH, 1, version=ActiveVersion(14))
    ballots.submit(AdoptElectorate(bundle(4)), NOW)
    for how in {"on": "verdict"}, {"folding": "text-3"}:
        with pytest.raises(Refused, match="mesh upgrade finalize"):
            ballots.submit(OpenBallot(1, "review", "1", b"", **how), NOW)
    sent = [
        getattr(it, "message", None) for it in ballots.submit(OpenBallot(1, "a", "1", b""), NOW)
    ]
    request = decode_request(next(it for it in sent if isinstance(it, Question)).request)
    assert (type(request), request.folding) == (Request3, "text-2")


@given(st.text(st.characters(codec="utf-8"), min_size=1, max_size=128), st.booleans())
def test_only_the_fourth_request_takes_an_agents_name(agent, has_sources):
    sources = of_peers(signer(1).peer) if has_sources else ()
    answer = SignedAnswer(with_sources(bytes(32), sources, agent), -1, b"")
    assert (answer.vote, answer.sources) == (bytes(32), sources)
    assert agent.startswith(answer.agent.removesuffix("…"))
    assert (is_choice(THIRD, answer), is_choice(FOURTH, answer)) == (False, True)


@given(st.binary(min_size=1, max_size=1), st.binary(max_size=CHOICE_LIMIT - 65))
def test_a_packed_choice_has_one_encoding(first, rest):
    answer = SignedAnswer(first + bytes(64) + rest, -1, b"")
    if is_choice(FOURTH, answer):
        assert with_sources(answer.plain, answer.sources, answer.agent) == answer.choice


def test_a_liars_whole_answer_is_not_shown_if_it_belies_its_vote():
    mesh = BallotMesh(4)
    for peer in mesh.peers:
        peer.answer = {"verdict": "pay"}
    mesh.peers[3].answer = ...
    mesh.open(on="verdict")
    ballot, text, lie = mesh.peers[0].jobs[0].ballot, normalised("pay"), encode({"verdict": "no"})
    said = with_sources(choice_of(text) + choice_of(lie), (), "\x1b[2J")
    shown = AnswerShown(ballot, 3, sign_answer(signer(3), 1, ballot, said), text, lie)
    for peer in mesh.peers[:3]:
        peer.hear(signer(3).peer, shown)
    mesh.run()
    told = read_decision(mesh.peers[0].decided[0].certificate, BALLOT_MESH, bytes.hex)
    assert [it["whole"] for it in told["votes"]] == [*[{"verdict": "pay"}] * 3, None]
    assert (told["choice"], told["votes"][3]["agent"]) == ("pay", "'\\x1b[2J'")
