"""Keeps the secrets of a test out of its recording.

A secret is a text that a skill's input or a result declares as `SecretStr`, or that a handler has
read with `ctx.secret`. In the file, a stand-in with a slow hash of it takes its place, also inside
other texts. A replay that comes to know the same secret puts it back. One that only a recorded
result had stays a stand-in, both in that result and in the inputs of later calls, so these still
match.
"""

import hashlib
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from mesh.agent.masking.redaction import VALUE_LEAST
from mesh.local.values.sensitive import Marks

STAND_IN = "[recorded secret "
"""How every stand-in begins."""


def secrets_in(schema: str, value: Any) -> list[str]:
    """Returns the secrets in a plain value, by its JSON Schema."""
    places = Marks(schema).places(value)
    return [part for _, part, is_secret in places if is_secret and part and isinstance(part, str)]


@lru_cache(1024)
def stand_in(secret: str) -> str:
    """Returns the text that a recording has in place of a secret."""
    digest = hashlib.scrypt(secret.encode(), salt=b"mesh recording", n=2**14, r=8, p=1, dklen=8)
    return f"{STAND_IN}{digest.hex()}]"


def replaced(value: Any, texts: Mapping[str, str]) -> Any:
    """Replaces some texts in a plain value. A short one is replaced only where it stands alone."""
    pattern = re.compile(
        "|".join(
            re.escape(text) if len(text) >= VALUE_LEAST else rf"\A{re.escape(text)}\Z"
            for text in sorted(texts, key=len, reverse=True)
        )
    )

    def walk(part: Any) -> Any:
        if isinstance(part, dict):
            return {walk(key): walk(each) for key, each in part.items()}
        if isinstance(part, list | tuple):
            return [walk(each) for each in part]
        return pattern.sub(lambda found: texts[found[0]], part) if isinstance(part, str) else part

    return walk(value) if texts else value
