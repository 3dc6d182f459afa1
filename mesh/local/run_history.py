"""The history of one run of a workflow, and the file that it is saved in.

The file is JSON. A value is written as ``{"json": …}`` if JSON gives back exactly its bytes, and as
``{"msgpack": BASE64}`` otherwise. Files and pages from peers are checked alike: sizes first, then
types, then the depth of every value.
"""

import base64
import os
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any

import msgspec

from mesh.definitions.limits import VALUE_LIMIT, check_value
from mesh.definitions.quantities import size_text
from mesh.definitions.topic_format import TopicEvent
from mesh.definitions.typed_values import decode_plain
from mesh.local.errors import MeshError
from mesh.local.messages import NIL, Amounts, KeptStep

FORMAT = "mesh-history"
FORMAT_VERSION = 1
STEPS_LIMIT = 200_000
VALUES_LIMIT = 256 * 1024 * 1024
"""The most bytes of values in one history."""
BLOBS_LIMIT = 128 * 1024 * 1024
"""The most bytes of blobs in one history."""
FILE_LIMIT = 1024 * 1024 * 1024

Name = Annotated[str, msgspec.Meta(max_length=128)]
Text = Annotated[str, msgspec.Meta(max_length=8192)]
Count = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
PathLike = str | os.PathLike[str]


class BadHistory(MeshError):
    """A file does not contain a workflow history that this release can read."""


class Value:
    """A value in a workflow history, exactly as it was recorded. `raw` is its MessagePack form."""

    __slots__ = ("raw",)

    def __init__(self, encoded: bytes | msgspec.Raw = NIL) -> None:
        self.raw = msgspec.Raw(encoded)

    @property
    def plain(self) -> Any:
        """The decoded value, as lists, dicts and scalars."""
        return decode_plain(self.raw)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Value) and self.raw == other.raw

    def __hash__(self) -> int:
        return hash(bytes(self.raw))

    def __repr__(self) -> str:
        # It may be sensitive, and test reports print their arguments.
        return f"<value of {len(self.raw)} bytes>"


NO_VALUE = Value()


class RecordedStep(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One step in the history of a workflow run.

    Attributes:
        place: The position or name that identifies the step within the run.
        kind: The type of step, such as ``call``, ``sleep``, ``ask`` or ``receive``. The result of a
            function is a ``note``.
        label: The step's display name, such as a function's name.
        state: ``open`` if the step has not ended, ``done``, or the way in which it failed.
        value: The step's recorded result.
        error_kind: The name of the error, if the step failed.
        error_message: The message of that error.
        task: The id of the child task, if the step is a call.
        attempts: The number of attempts that the child task had.
        fingerprint: A hash of the step's function and arguments, which a replay compares.
        is_withdrawn: Whether the workflow stopped waiting for the step, as for the loser of a race.
        confidence: The confidence that the child task stated, in millionths, or -1.
    """

    place: Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
    kind: Name
    label: Name
    state: Name
    value: Value = NO_VALUE
    error_kind: Name = ""
    error_message: Text = ""
    task: Name = ""
    attempts: Count = 0
    fingerprint: Text = ""
    is_withdrawn: bool = False
    confidence: Annotated[int, msgspec.Meta(ge=-1, le=1_000_000)] = -1

    def kept(self) -> KeptStep:
        """Returns the step as the `KeptStep` message that a worker gets for a replay."""
        return KeptStep(**{**msgspec.structs.asdict(self), "value": self.value.raw})


class RunHistory(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The recorded history of one workflow run, with everything that is needed to replay it.

    `Client.export` returns it, and `mesh.testing.replay` checks code against it.

    Attributes:
        task: The id of the run.
        skill: The name of the workflow.
        version: The run's version when the history was exported.
        revision: A value that changes whenever the history does.
        state: The task's state. While its undo steps run, this is the state in which it will end.
        error_kind: The name of the run's error, or "" if it has none.
        error_message: The message of that error.
        is_raised: Whether the run ended because its handler raised the error in `error_kind`.
        attempts: The number of attempts so far.
        is_redriven: Whether the run was started again with `Client.redrive`.
        parent: The id of the task that started the run, or "".
        budget: The run's budget limit for each unit, or None if it has no budget.
        scheduled_ms: The time for which a schedule started the run, in ms since 1970, or 0.
        event: The event of a topic that the run handles, or None.
        mesh_version: The mesh version in which the history began, or 0 if none was recorded.
        input: The workflow's inputs.
        go_on_state: How often the run has continued as new and with which state, or nil if it never
            has. A fork adds the id from which its random numbers are drawn.
        result: The workflow's result, or nil if it has none.
        steps: The finished steps in the order in which they ended, followed by the open ones.
        blobs: The blobs that the run may have read, by name.
    """

    task: Name
    skill: Name
    version: Name
    revision: Name = ""
    state: Name
    error_kind: Name = ""
    error_message: Text = ""
    is_raised: bool = False
    attempts: Count = 0
    is_redriven: bool = False
    parent: Name = ""
    budget: Amounts | None = None
    scheduled_ms: Count = 0
    event: TopicEvent | None = None
    mesh_version: Count = 0
    input: Value
    go_on_state: Value = NO_VALUE
    result: Value = NO_VALUE
    steps: Annotated[tuple[RecordedStep, ...], msgspec.Meta(max_length=STEPS_LIMIT)] = ()
    blobs: dict[Name, bytes] = {}

    def __post_init__(self) -> None:
        """Rejects a history that no peer could have recorded."""
        if len({step.place for step in self.steps}) != len(self.steps):
            raise ValueError("two steps of the history have the same place")
        match self.go_on_state.plain:
            case None | [int(), _] | [int(), _, str()] | [int(), _, str(), str()]:
                pass
            case [int(), _, str(), str(), int()]:  # The run has fallen back to another agent.
                pass
            case [int(), _, str(), str(), int(), [*gaps]] if all(type(it) is str for it in gaps):
                pass
            case _:
                raise ValueError("go_on_state must be null, or a list of a count and a state")

    def __repr__(self) -> str:
        run = f"{self.skill}@{self.version} {self.task}"
        return f"<history of {run}: {self.state}, {len(self.steps)} steps>"

    def save(self, path: PathLike) -> None:
        """Writes the history atomically to a JSON file that only its owner can read.

        Raises:
            OSError: The file cannot be written.
        """
        target = Path(path)
        descriptor, draft = tempfile.mkstemp(prefix=f".{target.name[:64]}.", dir=target.parent)
        try:
            with os.fdopen(descriptor, "wb") as file:
                file.write(self.to_json())
            os.replace(draft, target)
        finally:
            Path(draft).unlink(missing_ok=True)

    def to_json(self) -> bytes:
        """Returns the JSON that `save` writes to a file."""
        encoded = msgspec.json.encode(_File(FORMAT, FORMAT_VERSION, self), enc_hook=_written)
        return msgspec.json.format(encoded, indent=1) + b"\n"

    @classmethod
    def load(cls, path: PathLike) -> "RunHistory":
        """Reads a workflow history from a file that `save` or ``mesh export`` wrote.

        Raises:
            BadHistory: The file is damaged, too large, not a history, or in a newer format.
            OSError: The file cannot be read.
        """
        data = bytearray()
        with Path(path).open("rb") as file:
            while len(data) <= FILE_LIMIT and (piece := file.read(1024 * 1024)):
                data += piece
        if len(data) > FILE_LIMIT:
            raise BadHistory(f"{path} is larger than any history: over {size_text(FILE_LIMIT)}")
        try:
            header = msgspec.json.decode(data, type=_Header)
            if header.format != FORMAT:
                raise ValueError(f"its format is not {FORMAT!r}")
            if header.format_version != FORMAT_VERSION:
                raise BadHistory(
                    f"{path} has format version {header.format_version}, and this release reads "
                    f"version {FORMAT_VERSION}: upgrade, or export the run again"
                )
            return msgspec.json.decode(data, type=_File, dec_hook=read_value).run
        except (msgspec.MsgspecError, RecursionError, ValueError) as error:
            raise BadHistory(
                f"{path} is not the history of a run ({error}): `mesh export` writes one"
            ) from None


class _Header(msgspec.Struct):
    format: Name
    format_version: Count


class _File(_Header):
    run: RunHistory


def _written(value: Value) -> dict[str, Any]:
    with suppress(msgspec.MsgspecError, TypeError, ValueError, OverflowError):
        text = msgspec.json.encode(value.plain)
        if msgspec.msgpack.encode(msgspec.json.decode(text)) == bytes(value.raw):
            return {"json": msgspec.Raw(text)}
    return {"msgpack": bytes(value.raw)}


def read_value(kind: type, given: Any) -> Value:
    """Decodes a `Value` for msgspec, from a file or from the bytes that a peer sent.

    Raises:
        ValueError: it is not a value, or is beyond the limits of values.
    """
    try:
        match given:
            case bytes():
                encoded = given
            case {"json": plain}:
                encoded = msgspec.msgpack.encode(plain)
            case {"msgpack": str(text)}:
                encoded = base64.b64decode(text, validate=True)
            case _:
                raise ValueError(
                    'a value in a history must be written as {"json": …} or {"msgpack": …}'
                )
        if len(encoded) > VALUE_LIMIT:
            raise ValueError(f"a value is larger than {size_text(VALUE_LIMIT)}")
        check_value(encoded)
        decode_plain(encoded)
    except (msgspec.MsgspecError, OverflowError, RecursionError) as error:
        raise ValueError(f"a value cannot be read: {error}") from None
    return Value(encoded)
