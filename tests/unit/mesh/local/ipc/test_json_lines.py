"""The local protocol in lines of JSON, spoken by hand."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
from msgspec import inspect

from mesh.client import Client
from mesh.local.ipc import json_lines
from mesh.local.ipc.codec import ProtocolError
from mesh.local.ipc.json_lines import LineReader, pack_line
from mesh.local.messages import Answer, FromLocal, LocalJob, Register, Run, Submit
from protocols.tasks.messages import Noted, Question
from tests.support.clients.fake_peer import FakePeer, running_peer, until
from tests.support.clients.raw_client import NO_VALUES

HELLO = {"type": "hello", "role": "client"}


class Lines:
    """A connection that says and hears lines of JSON."""

    def __init__(self, path: Path) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(10)
        self.sock.connect(str(path))
        self._file = self.sock.makefile("rb")

    def say(self, *messages: Any) -> None:
        self.sock.sendall(b"".join(json.dumps(each).encode() + b"\n" for each in messages))

    def hear(self, kind: str = "") -> dict[str, Any]:
        line = self._file.readline()
        if not line:
            raise EOFError
        message: dict[str, Any] = json.loads(line)
        assert kind in ("", message["type"])
        return message

    def rest(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self._file]

    def close(self) -> None:
        self._file.close()
        self.sock.close()


@pytest.fixture(scope="module")
def peer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FakePeer]:
    with running_peer(tmp_path_factory.mktemp("lines")) as running:
        yield running


@pytest.fixture
def lines(peer: FakePeer) -> Iterator[Lines]:
    connected = Lines(peer.socket)
    yield connected
    connected.close()


def test_a_client_submits_a_task_and_gets_its_result(lines: Lines) -> None:
    lines.say(HELLO)
    assert lines.hear("welcome")["name"] == "peer-1"
    lines.say({"type": "submit", "request": 5, "skill": "echo", "inputs": [{"n": 1}, {"n": 2}]})
    accepted = lines.hear("accepted")
    assert accepted["request"] == 5
    ends: list[dict[str, Any]] = []
    while len(ends) < 2:
        ends += lines.hear("settled")["tasks"]
    values = {end["task"]: end["value"] for end in ends}
    assert [values[task] for task in accepted["tasks"]] == [{"n": 1}, {"n": 2}]


def test_a_client_that_closes_its_sending_side_still_gets_its_answers(lines: Lines) -> None:
    lines.say(
        HELLO,
        {"type": "submit", "request": 1, "skill": "sleep", "inputs": [{"seconds": 0.1}]},
        {"type": "submit", "request": 2, "skill": "nobody-has-it", "inputs": [{}]},
        {"type": "ask", "request": 3, "verb": "status", "arguments": None},
        {"type": "ping", "request": 4},
    )
    lines.sock.shutdown(socket.SHUT_WR)
    told = lines.rest()
    kinds = sorted(message["type"] for message in told)
    assert kinds == ["accepted", "answer", "pong", "refused", "settled", "welcome"]
    assert told[-1]["tasks"][0]["value"] == 0.1


def test_a_worker_offers_a_skill_and_runs_it(peer: FakePeer, lines: Lines) -> None:
    schema = {"type": "object", "properties": {"n": {"type": "integer"}}}
    skill = {"name": "twice", "input_schema": schema, "output_schema": {"type": "integer"}}
    lines.say(
        {"type": "hello", "role": "worker", "name": "by hand"},
        {"type": "register", "agent": "by hand", "skills": [skill, {"name": "anything"}]},
    )
    lines.hear("welcome")
    until(lambda: {"twice", "anything"} <= set(peer.driver.skills))
    assert json.loads(peer.driver.skills["twice"][0].input_schema) == schema
    assert peer.driver.skills["anything"][0].input_schema == b"{}"
    with Client(address=peer.socket) as client:
        handle = client.submit("twice", n=21)
        (job,) = lines.hear("run")["jobs"]
        assert job["input"] == {"n": 21}
        end = {"job": job["job"], "status": "ok", "value": 2 * job["input"]["n"]}
        lines.say({"type": "ended", "ends": [end]})
        assert handle.result(10) == 42


@pytest.mark.parametrize(
    "line",
    [
        b"{",
        b'{"type":"hello","role":7}',
        b'{"type":"nothing"}',
        b'{"type":"ask","arguments":' + b"[" * 5000 + b"]" * 5000 + b',"request":1}',
        b'{"type":"hello","role":"\xff"}',
        b'{"type":"register","agent":"a","skills":[1]}',
        b'{"type":"register","agent":"a","skills":1}',
        b'{"type":"hello","pid":1' + b"0" * 30 + b',"role":"client"}',
    ],
)
def test_a_malformed_line_is_refused_in_json_and_ends_the_connection(
    lines: Lines, line: bytes
) -> None:
    lines.sock.sendall(line + b"\n")
    (refusal,) = lines.rest()
    assert (refusal["type"], refusal["request"], refusal["kind"]) == ("refused", 0, "Malformed")


def test_a_request_nested_beyond_all_depth_is_refused_and_the_connection_goes_on(
    lines: Lines,
) -> None:
    lines.say({"type": "hello", "role": "client"})
    lines.hear("welcome")
    for verb in ("status", "board.write"):
        line = b'{"type" : "ask", "verb":"%s", "request": 7,"arguments":' % verb.encode()
        lines.sock.sendall(line + b"[" * 5000 + b"]" * 5000 + b"}\n")
        refusal = lines.hear("refused")
        assert (refusal["request"], refusal["kind"]) == (7, "InvalidInput")
    lines.say({"type": "ping", "request": 8})
    assert lines.hear("pong")["request"] == 8


def test_a_line_may_come_in_pieces_and_lines_together() -> None:
    reader = LineReader()
    text = b'{"type":"ping","request":1}\r\n\n  \n{"type":"ping","request":2}\n{"type":"pi'
    heard = [message for i in range(len(text)) for message in reader.feed(text[i : i + 1])]
    heard += reader.feed(b'ng","request":3}\n')
    assert [getattr(message, "request", 0) for message in heard] == [1, 2, 3]


def test_a_line_over_the_limit_is_refused_before_it_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_lines, "MESSAGE_LIMIT", 100)
    reader = LineReader()
    assert list(reader.feed(b"{" * 100)) == []
    with pytest.raises(ProtocolError, match="over the limit of 100 bytes"):
        list(reader.feed(b"{"))
    with pytest.raises(ProtocolError, match="over the limit of 100"):
        list(LineReader().feed(b"{" * 100 + b"}\n"))
    with pytest.raises(ProtocolError, match="over the limit of 100"):
        pack_line(Answer(request=1, value=msgspec.Raw(msgspec.msgpack.encode("x" * 100))))


@pytest.mark.parametrize("data", NO_VALUES.values(), ids=NO_VALUES)
def test_whatever_an_input_holds_its_line_can_be_written(data: bytes) -> None:
    job = LocalJob(job=1, task="t", attempt=1, skill="s", version="1", input=msgspec.Raw(data))
    line = pack_line(Run(jobs=[job]))
    assert line.endswith(b"\n")
    json.loads(line)


def test_values_mean_the_same_in_both_encodings() -> None:
    value = {"text": "ß\n", "number": 2**63, "list": [1.5, None, True], "deep": {"a": {}}}
    line = json.dumps({"type": "submit", "request": 1, "skill": "s", "inputs": [value]}).encode()
    (message,) = LineReader().feed(line + b"\n")
    assert isinstance(message, Submit)
    assert msgspec.msgpack.decode(message.inputs[0]) == value
    back = json.loads(pack_line(message))
    assert back["inputs"] == [value]


def test_schemas_may_be_text_as_in_the_other_encoding() -> None:
    skill = {"name": "s", "input_schema": '{"type":"object"}', "output_schema": True}
    line = json.dumps({"type": "register", "agent": "a", "skills": [skill]}).encode()
    (message,) = LineReader().feed(line + b"\n")
    assert isinstance(message, Register)
    (declared,) = message.skills
    assert (declared.input_schema, declared.output_schema) == ('{"type":"object"}', "true")


KEEP = {"type": "keep", "request": 1, "task": "t", "attempt": 1, "place": "0", "label": ""}


def read(message: dict[str, Any]) -> Any:
    (heard,) = LineReader().feed(json.dumps(message).encode() + b"\n")
    return heard


def filled(kind: inspect.Type) -> Any:
    """Return a value with all its fields set. Its texts and values could be taken for base64."""
    match kind:
        case inspect.StructType() | inspect.NamedTupleType():
            return kind.cls(**{each.name: filled(each.type) for each in kind.fields})
        case inspect.UnionType():
            return filled(kind.types[0])
        case inspect.ListType():
            return [filled(kind.item_type)] * (kind.min_length or 1)
        case inspect.VarTupleType():
            return (filled(kind.item_type),) * (kind.min_length or 1)
        case inspect.TupleType():
            return tuple(map(filled, kind.item_types))
        case inspect.DictType():
            return {filled(kind.key_type): filled(kind.value_type)}
    return {
        inspect.BytesType: b"\xff\x00",
        inspect.RawType: msgspec.Raw(b"\xa4text"),
        inspect.StrType: "text",
        inspect.BoolType: True,
        inspect.FloatType: 0.5,
        inspect.IntType: 1,
    }[type(kind)]


def as_json(value: Any) -> Any:
    return msgspec.to_builtins(msgspec.msgpack.decode(msgspec.msgpack.encode(value)))


@pytest.mark.parametrize("kind", get_args(FromLocal))
def test_every_field_can_be_sent_with_its_bytes_in_base64(kind: type) -> None:
    message = filled(inspect.type_info(kind))
    assert read(as_json(message)) == message


@pytest.mark.parametrize(("name", "kind"), [("ask", Question), ("note", Noted)])
def test_the_body_of_a_step_can_be_sent_with_its_bytes_in_base64(name: str, kind: type) -> None:
    body = filled(inspect.type_info(kind))
    keep = read(KEEP | {"kind": name, "body": as_json(body)})
    assert msgspec.msgpack.decode(keep.body, type=kind) == body


@pytest.mark.parametrize("schema", [{"type": "integer"}, True])
def test_the_schema_of_a_question_may_be_inline_rather_than_base64(schema: Any) -> None:
    keep = read(KEEP | {"kind": "ask", "body": ["How many?", [], schema]})
    assert json.loads(msgspec.msgpack.decode(keep.body, type=Question).schema) == schema


@pytest.mark.parametrize("body", [None, "text", ["Why?"], {"2": "text"}, [0, 0, 0, 0, 0, "text"]])
@pytest.mark.parametrize("kind", ["ask", "note"])
def test_a_body_of_another_shape_is_passed_on_unchanged(kind: str, body: Any) -> None:
    assert msgspec.msgpack.decode(read(KEEP | {"kind": kind, "body": body}).body) == body


def test_text_that_is_not_base64_refuses_only_its_request() -> None:
    refusal = read({"type": "submit", "skill": "s", "inputs": [{}], "spans": ["?"], "request": 7})
    assert (refusal.request, refusal.kind) == (7, "InvalidInput")
    assert "`$.spans[0]` holds bytes" in refusal.message


def test_nan_and_infinity_are_sent_as_text() -> None:
    told = [float("nan"), [float("inf")], {"least": float("-inf")}, None, 1.5]
    line = pack_line(Answer(request=1, value=msgspec.Raw(msgspec.msgpack.encode(told))))
    read = json.loads(line, parse_constant=pytest.fail)["value"]
    assert read == ["NaN", ["Infinity"], {"least": "-Infinity"}, None, 1.5]
