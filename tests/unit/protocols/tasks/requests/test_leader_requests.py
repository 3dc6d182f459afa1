"""A request reaches a partition's leader through faults, and ends with what is known about it."""

import pytest

from protocols.actors.administration import ActorPage, ListActors, ShowActor
from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.tasks.commands import AskLeader
from protocols.tasks.events import LeaderAnswered
from protocols.tasks.messages import LeaderAnswer, LeaderRequest
from protocols.tasks.requests import leader_requests
from protocols.wire import encode
from tests.support.tasks.founded_mesh import founded

ACCEPTED, ANSWER = encode(ListActors("", ("", "", ""), 1)), encode(ActorPage((), False))
REFUSED = encode(ShowActor(("no", "such", "actor")))


def ask(made, body=ACCEPTED, at="w", **fields):
    return made.send(at, AskLeader, 0, body, **fields)


def answer(made, request, at="w"):
    return made.answer(at, request, LeaderAnswered).answer


def ask_and_lose(made, kind, body):
    made.drop = lambda sender, to, message: isinstance(message, kind)
    request = ask(made, body)
    made.run(SECOND_NS // 2)
    made.drop = lambda sender, to, message: False
    return request


@pytest.mark.parametrize("lost", [LeaderRequest, LeaderAnswer])
def test_a_request_is_repeated_if_a_message_is_lost(lost):
    made = founded()
    assert answer(made, ask_and_lose(made, lost, ACCEPTED)).body == ANSWER


def test_a_request_follows_a_failover():
    made = founded()
    made.crash("a", is_noticed=False)
    assert answer(made, ask(made)).body == ANSWER


@pytest.mark.parametrize(("is_write", "kind"), [(False, "Unavailable"), (True, "OutcomeUnknown")])
def test_a_leader_without_a_majority_does_not_answer(is_write, kind):
    made = founded()
    made.isolate("a", is_noticed=False)
    assert answer(made, ask(made, at="a", is_write=is_write), "a").refusal == kind


def test_a_write_that_was_never_sent_is_unavailable():
    made = founded()
    made.isolate("w")
    assert answer(made, ask(made)).refusal == "Unavailable"


def test_a_refusal_is_certain_only_if_every_copy_was_answered():
    made = founded()
    assert answer(made, ask(made, REFUSED)).refusal == "UnknownActor"
    assert answer(made, ask_and_lose(made, LeaderRequest, REFUSED)).refusal == "OutcomeUnknown"


@pytest.mark.parametrize("body", [b"", b"\xc1", encode(ListActors("", ("", "", ""), 10**6))])
def test_a_leader_refuses_what_it_cannot_read(body):
    made = founded()
    assert answer(made, ask(made, body)).refusal == "InvalidInput"


@pytest.mark.parametrize(
    ("limit", "kind"),
    [("REQUESTS_LIMIT", "Busy"), ("REQUESTS_BYTES", "Busy"), ("BODY_BYTES", "TooLarge")],
)
def test_requests_are_limited(monkeypatch, limit, kind):
    made = founded()
    ask(made)
    monkeypatch.setattr(leader_requests, limit, 1)
    with pytest.raises(Refused, match=kind):
        made["w"].tasks.submit(AskLeader(9, 0, ACCEPTED), made.clock())
