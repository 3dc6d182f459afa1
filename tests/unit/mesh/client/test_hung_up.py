"""A request for which every peer hangs up is given up, and not sent for ever."""

from mesh.client.core import ClientCore, Question
from mesh.local.errors import Refused
from mesh.local.ipc.codec import for_peer
from mesh.local.ipc.value_encoding import encode_inputs, encode_value
from mesh.local.messages import Answer, Ask, Submit
from mesh.local.messages import Refused as RefusedMessage
from mesh.local.options import Options

HUNG_UP = RefusedMessage(request=0, kind="Malformed", message="not a message")


def test_what_ends_every_connection_is_sent_three_times_and_then_refused():
    core = ClientCore("run")
    core.connected()
    entry = core.entry(core.order("echo", Options(), collect=False), 0, encode_inputs({}))
    core.submit([entry])
    for _ in range(3):
        assert entry.outcome is None
        (submitted,) = for_peer().feed(core.take_outgoing())
        assert isinstance(submitted, Submit)
        core.receive(HUNG_UP)
        assert core.rejection is not None
        core.connected()
    assert isinstance(entry.outcome, Refused)
    assert entry.outcome.kind == "OutcomeUnknown", "it may have been read before what was not"
    assert "Malformed: not a message" in entry.outcome.message
    assert not core.take_outgoing()


def test_a_request_is_not_given_up_if_answers_come_between_the_hang_ups():
    core = ClientCore("run")
    for _ in range(5):
        core.connected()
        core.ask(Question(Ask(request=0, verb="peers")))
        (asked,) = for_peer().feed(core.take_outgoing())
        core.receive(Answer(request=asked.request, value=encode_value([])))
        question = Question(Ask(request=0, verb="status"))
        core.ask(question)
        core.take_outgoing()
        core.receive(HUNG_UP)
        core.connected()
        (asked,) = for_peer().feed(core.take_outgoing())
        core.receive(Answer(request=asked.request, value=encode_value({})))
        assert isinstance(question.answer, Answer)
