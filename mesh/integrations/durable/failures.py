"""Errors of units on record, and raised again with their type.

Frameworks branch on the type of an error, to fall back to another model for one, so a replay has
to raise the same. Records come from peers: nothing is imported and no constructor is called. An
error gets its plain arguments and attributes; one that is not the same by then is `StepFailed`.
"""

from contextlib import suppress
from typing import Any

import msgspec

from mesh.agent import StepFailed
from mesh.agent.notes import Noted, failed
from mesh.agent.redaction import redactor
from mesh.agent.wording import text_of
from mesh.local.messages import KeptStep
from mesh.local.values import decode_value, encode_plain

DETAILS_LIMIT = 64 * 1024
"""Bytes of an error's text, arguments and attributes; a larger one becomes `StepFailed`."""
CAUSES_LIMIT = 8
"""How far the causes of an error are followed."""


def noted_error(error: Exception) -> Noted:
    """The end of a unit that raised."""
    attributes = {name: _plain(each) for name, each in vars(error).items() if name[:1] != "_"}
    arguments = [_plain(each) for each in error.args]
    details = [_lineage(type(error)), text_of(error), arguments, attributes]
    raw = encode_plain(redactor.plain(details))
    if memoryview(raw).nbytes > DETAILS_LIMIT or redactor.found_in(raw):
        return failed(error)
    return msgspec.structs.replace(failed(error), value=raw)


def error_of(step: KeptStep) -> Exception:
    """The error of a unit that is on record as failed."""
    failure = StepFailed(step.label, step.error_kind, step.error_message)
    with suppress(Exception):  # of a record in any shape, and of the class's own code
        lineage, text, arguments, attributes = decode_value(step.value)
        kind = Exception
        for depth in range(len(_lineage(Exception)), len(lineage)):
            wanted = lineage[: depth + 1]
            kind = next(each for each in kind.__subclasses__() if _lineage(each) == wanted)
        error = kind.__new__(kind)
        error.args = tuple(arguments)
        vars(error).update({name: each for name, each in attributes.items() if name[:1] != "_"})
        if text_of(error) == text:
            error.add_note(f"On record for {step.label}: {step.error_message}")
            return error
    return failure


def status_of(error: BaseException) -> int:
    """The HTTP status that a provider answered with; 0 where there was none."""
    status = getattr(error, "status_code", None)
    return status if isinstance(status, int) else 0


def is_transient(error: BaseException) -> bool:
    """Whether a request may succeed when it is sent again."""
    if status := status_of(error):
        return status in (408, 429) or status >= 500
    # The providers' clients have no base class in common, but the same names.
    for _ in range(CAUSES_LIMIT):
        names = (kind.__name__ for kind in type(error).__mro__)
        if any(name.endswith(("ConnectionError", "TransportError")) for name in names):
            return True
        if error.__cause__ is None:
            break
        error = error.__cause__
    return False


def _lineage(kind: type[Exception]) -> list[str]:
    """The names of the classes that lead from `Exception` down to one."""
    base = next((each for each in kind.__bases__ if issubclass(each, Exception)), None)
    return [*(_lineage(base) if base else ()), f"{kind.__module__}.{kind.__qualname__}"]


def _plain(value: Any) -> Any:
    try:
        return decode_value(encode_plain(value))
    except Exception:  # noqa: BLE001  # whatever cannot travel, such as an HTTP response
        return None
