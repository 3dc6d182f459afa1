"""Writes artifacts as JSON in short turns, so that a long one does not hold up other callers.

The SDK converts a whole response in one step, which takes seconds if it has many parts. So the SDK
gets an artifact with one placeholder, which is replaced in the JSON that it has written.
"""

import asyncio
import re
import secrets
import time
from collections.abc import Sequence
from typing import Any

from a2a.types import Artifact, Part
from google.protobuf.json_format import MessageToDict

from mesh.gateway.a2a.parts import message_in, part_of
from mesh.local.values.json_values import json_bytes

ARTIFACT = "result"
TURN_S = 0.005
_PLACEHOLDER = re.compile(rb'\{\s*"text":\s*"([0-9a-f]{32})"\s*\}')


class Artifacts:
    """The artifacts of one response that have not been sent yet."""

    def __init__(self) -> None:
        self._unsent: dict[bytes, bytes] = {}

    @property
    def size(self) -> int:
        """The number of bytes that `fill_in` has yet to insert."""
        return sum(map(len, self._unsent.values()))

    async def add(self, values: Sequence[Any]) -> Artifact:
        """Return the artifact for the SDK. A2A requires a part, so no values give an empty text."""
        written, began = bytearray(), time.monotonic()
        for value in values or [""]:
            message = message_in(value)
            for part in [part_of(value)] if message is None else message.parts:
                written += json_bytes(MessageToDict(part)) + b","
                if time.monotonic() - began >= TURN_S:
                    await asyncio.sleep(0)
                    began = time.monotonic()
        placeholder = secrets.token_hex(16)
        self._unsent[placeholder.encode()] = bytes(written[:-1])
        return Artifact(artifact_id=ARTIFACT, name=ARTIFACT, parts=[Part(text=placeholder)])

    def fill_in(self, text: bytes) -> bytes:
        """Return the SDK's JSON with the real parts in place of the placeholders."""
        return _PLACEHOLDER.sub(lambda found: self._unsent.pop(found[1], found[0]), text)
