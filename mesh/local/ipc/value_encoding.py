"""Encodes and decodes the values that are sent, in the `Style` that their destination needs."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from mesh.definitions.limits import UNDECODABLE, NotAValue, check_limits
from mesh.definitions.quantities import size_text
from mesh.definitions.typed_values import decode_plain, text_of
from mesh.local.errors import Refused, TaskFailed
from mesh.local.ipc.codec import encode_value
from mesh.local.messages import INPUT_LIMIT, SettledTask
from mesh.local.options import ReadValue
from mesh.local.values.conversion import GIVEN
from mesh.local.values.kept_types import KEEPS_TYPES, decode_given, decode_kept
from mesh.local.values.plain import Style, plain_of
from mesh.local.values.repairs import holds_zones, without_zones

SHOWN = Style(secrets="mask")
"""The style for values that people read, such as logs and the subject of a question."""
SHARED = Style(secrets="refuse", keeps_types=True)
"""The style for values that both programs and people read without a schema, as on the
blackboard."""
KEPT = Style(secrets="reveal", keeps_types=True)
"""The style for values that only a workflow itself reads again: its steps' results and its
state."""
_PLACED = Style(secrets="mask", keeps_types=True, check_scalar=encode_value)

_encode_sorted = msgspec.msgpack.Encoder(enc_hook=text_of, order="deterministic").encode


def encode_plain(value: Any, style: Style = SHOWN) -> msgspec.Raw:
    """Convert a value to plain data, and encode it.

    Raises:
        Refused, TypeError: As for `encode_value`, with the path of the offending part.
    """
    return encode_made(plain_of(value, style))


def encode_made(plain: Any) -> msgspec.Raw:
    """Encode a value that `made_plain` has returned.

    Raises:
        Refused, TypeError: As for `encode_value`, with the path of the offending part.
    """
    try:
        return encode_value(plain)
    except (Refused, TypeError):
        # Once more and piece by piece, which finds the place; an enum may hide what it stands for.
        return encode_value(plain_of(plain, _PLACED))


def made_plain(value: Any, style: Style = SHOWN) -> Any:
    """Convert a value to plain data, which consists only of JSON's types.

    Raises:
        TypeError: The value contains something that cannot be serialised.
    """
    return plain_of(value, style)


def encode_inputs(inputs: Mapping[str, Any]) -> msgspec.Raw:
    """Encode the keyword inputs of one task, and check them against the limits.

    Raises:
        Refused: TooLarge, InvalidInput.
        TypeError: The inputs contain something that cannot be serialised.
    """
    raw = encode_made(plain_of(inputs, GIVEN))
    size = memoryview(raw).nbytes
    if size > INPUT_LIMIT:
        raise Refused(
            "TooLarge",
            f"an input of {size_text(size, INPUT_LIMIT)} is over the limit of "
            f"{size_text(INPUT_LIMIT)}: store it as a blob, and pass the reference",
        )
    try:
        check_limits(raw)
    except NotAValue as error:
        raise Refused("InvalidInput", str(error)) from None
    return raw


def canonical(plain: Any) -> bytes:
    """Encode a plain value so that the order of its dicts' keys makes no difference.

    Args:
        plain: a value from `made_plain` or `decode_value`.

    Raises:
        Refused, TypeError: As for `encode_made`.
    """
    try:
        return _encode_sorted(plain)
    except (TypeError, ValueError, OverflowError, RecursionError):
        # This raises the error that names the place, or turns keys into text so that they sort.
        return _encode_sorted(decode_plain(encode_plain(plain)))


def decode_value(raw: msgspec.Raw) -> Any:
    """Decode a value to its plain form. Values for a user's program need `decode_given`."""
    return decode_plain(raw)


def as_kept(value: Any) -> Any:
    """Return a value unchanged. As a result's `read`, this selects the marked form for streams."""
    return value


def decode_answer(raw: msgspec.Raw, decode: Callable[[Any], Any] = decode_given) -> Any:
    """Decode the value of a peer's answer.

    Raises:
        Refused: OutcomeUnknown: the value does not decode.
    """
    try:
        return decode(raw)
    except UNDECODABLE as error:
        text = f"the peer's answer does not decode ({error}): try another peer, or `mesh doctor`"
        raise Refused("OutcomeUnknown", text) from None


def value_of_done(end: SettledTask, read: ReadValue | None) -> Any:
    """Decode the result of a task that is done, and convert it with `read` if that is given.

    Raises:
        TaskFailed: InvalidOutput: the result does not decode, or `read` rejects it.
    """
    if read is as_kept and not KEEPS_TYPES.get():
        read = None
    try:
        value = (decode_kept if read is as_kept else decode_given)(end.value)
    except UNDECODABLE as error:
        text = f"the result is not valid MessagePack ({error}): check the worker that returned it"
        raise TaskFailed(end.task, end.state, "InvalidOutput", text, end.attempts) from None
    if read is None:
        return without_zones(value, Any) if holds_zones(end.value) else value
    try:
        return read(value)
    except msgspec.ValidationError as error:
        raise TaskFailed(
            end.task,
            end.state,
            "InvalidOutput",
            f"the result does not match the return type of the local function: {error}. Do the "
            "peers run another version of it?",
            end.attempts,
        ) from None
