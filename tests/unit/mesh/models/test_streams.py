"""The events of a stream and the end of an answer, wherever the bytes are split or cut."""

from contextlib import suppress

import httpx2
import openai
import pytest

from mesh.integrations.durable.answer_ends import AnswerEnd
from mesh.models import streams
from mesh.models.failures import Failure
from mesh.models.streams import EventReader
from tests.support.frameworks.providers import APIS, reply


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
def test_events_do_not_depend_on_how_their_bytes_arrive(newline):
    text = "\ufeffdata: é\u2028a\ndata:b\n\n: ping\n\ndata:\n\nevent: x\ndata: c"
    data = text.replace("\n", newline).encode()
    for at in range(len(data)):
        reader = EventReader()
        events = [*reader.feed(data[:at]), *reader.feed(data[at:]), *reader.close()]
        assert events == ["é\u2028a\nb", "c"]


def test_an_endless_event_is_refused(monkeypatch):
    monkeypatch.setattr(streams, "EVENT_LIMIT", 100)
    with pytest.raises(Failure, match="over 100 bytes"):
        EventReader().feed(b"data: more\n" * 30)


def end_of(api, data, body=None):
    request = httpx2.Request("POST", "http://127.0.0.1", json=body or {"stream": True})
    response = httpx2.Response(200, content=iter([data]), request=request)
    end = AnswerEnd(api, response)
    with suppress(httpx2.RemoteProtocolError, openai.APIConnectionError):
        response.read()
    return end


def stream_of(api, end):
    return "\n\n".join(reply(api, end, is_streamed=True).raw).encode()


@pytest.mark.parametrize("api", APIS)
def test_a_stream_that_is_cut_at_any_byte_has_failed_and_may_be_retried(api):
    data = stream_of(api, "whole")
    assert end_of(api, data).failure is None
    for at in range(len(data)):
        assert not end_of(api, data[:at]).failure.is_final


@pytest.mark.parametrize("api", APIS)
def test_an_error_in_a_stream_says_whether_it_passes(api):
    assert not end_of(api, stream_of(api, "busy")).failure.is_final
    assert end_of(api, stream_of(api, "invalid")).failure.is_final


@pytest.mark.parametrize("api", APIS)
def test_done_alone_ends_only_a_chat_completion(api):
    end = end_of(api, stream_of(api, "closed") + b"\n\ndata: [DONE]\n\n")
    assert (end.failure is None) is (api == "chat")


def test_the_argument_of_a_tool_does_not_make_a_request_a_stream():
    end = end_of("anthropic", b'{"stop_reason": "end_turn"}', {"input": {"stream": True}})
    assert (end.reason, end.failure) == ("end_turn", None)
