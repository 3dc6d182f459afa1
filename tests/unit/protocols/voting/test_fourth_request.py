"""The fourth version of the request: what a liar can sign under it."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple

from mesh.runtime.local_server.views.certificates import read_decision
from protocols.sources import of_peers
from protocols.voting.answers import (
    CHOICE_LIMIT,
    SignedAnswer,
    is_choice,
    sign_answer,
    with_sources,
)
from protocols.voting.ballot import question_of
from protocols.voting.commands import OpenBallot
from protocols.voting.electorate import open_bundle
from protocols.voting.messages import AnswerShown
from protocols.voting.normalising import choice_of, normalised
from protocols.voting.requests import Request3
from protocols.wire import encode
from tests.support.protocols.voting_machines import BALLOT_MESH, BallotMesh, bundle, signer

ROLL = open_bundle(bundle(4), BALLOT_MESH, signer(0))
FOURTH = question_of(OpenBallot(1, "review", "1", b""), ROLL, 1, signer(0))[1]
THIRD = Request3(*astuple(FOURTH)[:-1])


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
