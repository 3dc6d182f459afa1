"""Converts between A2A's messages and tasks, and the plain values that a history records."""

import contextlib
import hashlib
import json
import math
from collections.abc import Iterable
from typing import Any

import msgspec
from a2a.types import Message, Part, Task, TaskState
from google.protobuf.json_format import MessageToDict, ParseDict

from mesh.agent.masking.redaction import redactor
from mesh.definitions.quantities import size_text
from mesh.integrations.a2a.errors import OverLimit, RequestFailed
from mesh.local.messages import INCOMPLETE

ID_LIMIT = 1024
QUOTED_LIMIT = 500
TEXT_LIMIT = 3000
"""These three are in characters: an id, a text that an error quotes, and a question's text."""
DETAILS_LIMIT = 192 * 1024
OUTPUT_LIMIT = 4 * 1024 * 1024
"""These two are in bytes: the data that comes with a question, and all parts of a result."""
DEPTH_LIMIT = 24
EXACT_LIMIT = 2**53
"""The SDK holds every number as a double, which is exact for integers up to this one."""

WORKING, ASKING, COMPLETED = "working", "input-required", "completed"
STATES = {
    TaskState.TASK_STATE_INPUT_REQUIRED: ASKING,
    TaskState.TASK_STATE_AUTH_REQUIRED: "auth-required",
    TaskState.TASK_STATE_COMPLETED: COMPLETED,
    TaskState.TASK_STATE_FAILED: "failed",
    TaskState.TASK_STATE_REJECTED: "rejected",
    TaskState.TASK_STATE_CANCELED: "cancelled",
}
ENDED = (COMPLETED, "failed", "rejected", "cancelled")


class Question(msgspec.Struct, frozen=True):
    """Identifies a request for input, by a digest of its message and by the time of its status.

    Attributes:
        id: The ``metadata.question`` by which a mesh gateway keeps a late answer from the next one.
    """

    digest: str
    time: str
    id: str = ""

    def repeats(self, earlier: "Question | None") -> bool:
        """Whether it is the earlier one. A server may drop the message once it is answered."""
        if earlier is None:
            return False
        return self.digest == earlier.digest if self.digest else self.time == earlier.time


class Snapshot(msgspec.Struct, frozen=True, omit_defaults=True):
    """What was seen of a remote task. A direct reply counts as a completed task without an id.

    Attributes:
        text: The text of the status message.
        details: Its other parts and its metadata, or `INCOMPLETE` for a result that has a gap.
        parts: The parts of all artifacts.
    """

    task: str = ""
    context: str = ""
    state: str = WORKING
    text: str = ""
    details: list[Any] = []
    question: Question | None = None
    parts: list[Any] = []

    def asks(self, question: Question | None) -> bool:
        """Whether the task is waiting for the answer to this question."""
        return self.question is not None and self.question.repeats(question)


def quoted(text: str, limit: int = QUOTED_LIMIT, keep: str = "") -> str:
    """Returns a remote text without secrets and control characters, truncated to `limit`."""
    start = redactor.clean(text)[:limit]
    return "".join(each if each.isprintable() or each in keep else " " for each in start).strip()


def snapshot_of(seen: Task | Message) -> Snapshot:
    """Converts a task or a direct reply.

    Raises:
        RequestFailed: It has no id, or exceeds a limit.
    """
    context = _checked_id(seen.context_id)
    if isinstance(seen, Message):
        return Snapshot(context=context, state=COMPLETED, parts=values_of(seen.parts))
    if not seen.id:
        raise RequestFailed("its response has no task id")
    state, message = STATES.get(seen.status.state, WORKING), seen.status.message
    parts = [part for artifact in seen.artifacts for part in artifact.parts]
    text, question, details = text_in(message), None, list[Any]()
    if state == COMPLETED and "kind" in message.metadata and message.metadata["kind"] == INCOMPLETE:
        details = [INCOMPLETE]  # That is how a mesh gateway marks a result.
    elif state == COMPLETED and not parts:
        parts = list(message.parts)
    if state == ASKING:
        others = [part for part in message.parts if not part.HasField("text")]
        if message.metadata:
            others.append(Part(data={"struct_value": message.metadata}))
        details = values_of(others, DETAILS_LIMIT)
        whole = json.dumps([message.message_id, *map(MessageToDict, message.parts)], sort_keys=True)
        digest = hashlib.sha256(whole.encode()).hexdigest()[:32] if message.parts else ""
        named = details[-1].get("question") if message.metadata else None
        id = named if isinstance(named, str) and len(named) <= ID_LIMIT else ""
        question = Question(digest, seen.status.timestamp.ToJsonString(), id)
    return Snapshot(_checked_id(seen.id), context, state, text, details, question, values_of(parts))


def text_in(message: Message) -> str:
    """Returns the text of a status message, for people to read."""
    text = "\n".join(part.text for part in message.parts if part.text)
    return quoted(text, TEXT_LIMIT, keep="\n") + " [truncated]" * (len(text) > TEXT_LIMIT)


def values_of(parts: Iterable[Part], limit: int = OUTPUT_LIMIT) -> list[Any]:
    """Converts text to a string, data to its value, and a file to a dict. No URL is fetched.

    Raises:
        OverLimit: They have more than `limit` bytes, or are nested too deeply.
    """
    values = [_plain(_value_of(part), DEPTH_LIMIT) for part in parts]
    if len(msgspec.msgpack.encode(values)) > limit:
        raise OverLimit(f"its parts are over the limit of {size_text(limit)}")
    return values


def part_of(value: Any) -> Part:
    """Converts a string to a text part, and any other JSON value to a data part.

    Raises:
        ValueError: The agent would not receive exactly this value.
    """
    _check_sendable(value, DEPTH_LIMIT)
    return Part(text=value) if isinstance(value, str) else ParseDict({"data": value}, Part())


def _check_sendable(value: Any, depth: int) -> None:
    match value:
        case dict() | list() if not depth:
            raise ValueError(f"the data is nested more than {DEPTH_LIMIT} levels deep")
        case dict() if all(isinstance(key, str) for key in value):
            _check_sendable(list(value.values()), depth)
        case list():
            for each in value:
                _check_sendable(each, depth - 1)
        case int() if abs(value) > EXACT_LIMIT:
            raise ValueError("A2A would round an integer above 2**53: send it as a string")
        case float() if math.isfinite(value):
            pass
        case _ if not isinstance(value, str | int | None):
            raise ValueError(f"the data holds a {type(value).__name__} value that JSON cannot hold")


def _value_of(part: Part) -> Any:
    if part.HasField("text"):
        if part.media_type == "application/json":  # A gateway sends large or exact data like this.
            with contextlib.suppress(msgspec.DecodeError, OverflowError, RecursionError, OverLimit):
                value = _plain(msgspec.json.decode(part.text), DEPTH_LIMIT)
                msgspec.msgpack.encode(value)  # It raises for an integer of more than 64 bits.
                return value
        return part.text
    return MessageToDict(part.data if part.HasField("data") else part)


def _plain(value: Any, depth: int) -> Any:
    match value:
        case dict() | list() if not depth:
            raise OverLimit(f"its data is nested more than {DEPTH_LIMIT} levels deep")
        case dict():  # Protobuf's order of keys differs between processes.
            return {_plain(key, 0): _plain(value[key], depth - 1) for key in sorted(value)}
        case list():
            return [_plain(each, depth - 1) for each in value]
        case str():
            return redactor.without_secrets(value.encode()).decode()
        case float() if value.is_integer() and abs(value) < EXACT_LIMIT:
            return int(value)
    return value


def _checked_id(text: str) -> str:
    is_secret = redactor.found_in(text.encode(), but_inputs=True)
    if len(text) > ID_LIMIT or not text.isprintable() or is_secret:
        raise OverLimit(f"an id must be at most {ID_LIMIT} printable characters without a secret")
    return text
