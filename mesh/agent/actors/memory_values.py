"""Encodes the values of an actor's memory, which are converted like the values of messages.

Memory outlives the turn that wrote it and has no schema, so a sensitive value carries its own mark:
it is stored as ``{"$sensitive": value}``. Whatever displays memory masks such a value.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

from mesh.agent.masking.redaction import redactor
from mesh.agent.signatures.signature import is_sensitive_type
from mesh.definitions.limits import SENSITIVE_PREFIX, NotAValue, check_value
from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import encode_plain
from mesh.local.record_fields import keys_of
from mesh.local.values.conversion import HINTS_REMEMBERED, SENT
from mesh.local.values.plain import HoldsSecret

_WITHOUT_SECRETS = msgspec.structs.replace(SENT, secrets="refuse")


class Value(NamedTuple):
    """An encoded value, whether it is sensitive, and the object that a handler gave for it."""

    encoded: bytes
    is_sensitive: bool
    given: Any = None

    @classmethod
    def of(cls, value: Any, *, is_sensitive: bool) -> "Value":
        """Encodes a value that a handler writes.

        Raises:
            TypeError, Refused: The value cannot be serialised, or holds a secret of `ctx.secret`.
        """
        try:
            encoded = bytes(encode_plain(value, _WITHOUT_SECRETS))
        except HoldsSecret:
            encoded, is_sensitive = bytes(encode_plain(value, SENT)), True
        try:
            check_value(msgspec.Raw(encoded))
        except NotAValue as error:
            raise Refused("InvalidMemory", f"an actor's memory cannot hold {error}") from None
        if found := redactor.found_in(encoded, but_inputs=True):
            raise Refused(
                "InvalidMemory",
                f"the value holds {found}, which is not allowed because an actor's memory is "
                "stored: read the secret in each turn that needs it",
            )
        # A value that only looks as if it had the mark gets one, so that it comes back whole.
        is_sensitive = is_sensitive or encoded.startswith(SENSITIVE_PREFIX)
        is_sensitive = is_sensitive or any(map(_has_marked_fields, _classes_in(value)))
        return cls(encoded, is_sensitive, value)

    @classmethod
    def of_stored(cls, stored: msgspec.Raw) -> "Value":
        """Separates a stored value from its mark."""
        data = bytes(stored)
        return cls(data.removeprefix(SENSITIVE_PREFIX), data.startswith(SENSITIVE_PREFIX))

    def stored(self, *, is_sensitive: bool) -> msgspec.Raw:
        """Returns the value as it is stored. `is_sensitive` marks it in any case."""
        is_marked = is_sensitive or self.is_sensitive
        return msgspec.Raw(SENSITIVE_PREFIX + self.encoded if is_marked else self.encoded)


def _classes_in(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list | tuple | set | frozenset):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _classes_in(each)
    yield type(value)


@lru_cache(HINTS_REMEMBERED)
def _has_marked_fields(kind: Any) -> bool:
    return keys_of(kind) is not None and is_sensitive_type(kind)
