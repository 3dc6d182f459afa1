"""Reads the variables that a `.env` file gives to the agents."""

import codecs
import io
import os
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path

from mesh.definitions.quantities import size_text

FILE_LIMIT = 1024 * 1024


def read_env(path: Path, say: Callable[[str], None]) -> dict[str, str]:
    """Return the variables that the shell has not set. Problems are reported without any value.

    Raises:
        ConfigurationError: The file cannot be read.
    """
    from protocols.errors import ConfigurationError

    name = os.path.relpath(path)
    if not find_spec("dotenv"):
        raise ConfigurationError(
            f"{name} is not read without the extra `devtools`: pip install 'stigmesh[devtools]'"
        )
    from dotenv.main import resolve_variables
    from dotenv.parser import parse_stream

    try:
        text = _text_of(path)
    except (OSError, ValueError) as error:
        why = getattr(error, "strerror", error)
        raise ConfigurationError(f"cannot read {name}: {why}") from None
    pairs = []
    for entry in parse_stream(io.StringIO(text, newline=None)):
        source, line = entry.original
        if entry.error or "\0" in source or "=" in (entry.key or ""):
            line += source.removesuffix(source.lstrip()).count("\n")
            say(f"line {line} of {name} is ignored, because it is not of the form NAME=value")
        elif entry.key and entry.value is not None:
            pairs.append((entry.key, entry.value))
    values = resolve_variables(pairs, override=False)
    if hidden := [key for key, value in values.items() if os.environ.get(key, value) != value]:
        say(f"the environment overrides these variables of {name}: {', '.join(hidden)}")
    return {key: value or "" for key, value in values.items() if key not in os.environ}


def _text_of(path: Path) -> str:
    with path.open("rb") as file:
        data = file.read(FILE_LIMIT + 1)
    if len(data) > FILE_LIMIT:
        raise ValueError(f"it is larger than {size_text(FILE_LIMIT)}")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return data.decode("cp1252", errors="replace")
