"""Parses command-line inputs: ``key=text``, ``key:=json``, values and vectors."""

import contextlib
import json
import shlex
import sys
from typing import Any

import typer

STDIN = "-"


def parse_inputs(words: list[str]) -> dict[str, Any]:
    """Reads ``key=text`` and ``key:=json`` words into one object.

    Raises:
        typer.BadParameter: a word is neither, a key comes twice, or the JSON does not parse.
    """
    from mesh.local.parsing.texts import parse_json, shortened

    inputs: dict[str, Any] = {}
    for word in words:
        key, equals, text = word.partition("=")
        if not equals or not key.rstrip(":"):
            raise typer.BadParameter(f"{word!r} is not a valid input: write key=text or key:=json")
        value: Any = text
        if key.endswith(":"):
            key = key[:-1]
            try:
                value = parse_json(text)
            except ValueError as error:
                instead = shlex.quote(f"{key}={text}")
                raise typer.BadParameter(
                    f"{shortened(word)!r}: not JSON: {error}; for a text write {shortened(instead)}"
                ) from None
        if key in inputs:
            raise typer.BadParameter(f"{key!r} is given twice")
        inputs[key] = value
    return inputs


def tags_given(words: list[str] | None) -> dict[str, str] | None:
    """Returns the tags of repeated ``--tag NAME=VALUE`` options, or None if there are none.

    Raises:
        typer.BadParameter: A word has no name and value, or a name is given twice.
    """
    tags: dict[str, str] = {}
    for word in words or ():
        name, equals, value = word.partition("=")
        if not (name and equals):
            raise typer.BadParameter(f"{word!r} is not NAME=VALUE", param_hint="--tag")
        if name in tags:
            raise typer.BadParameter(f"{name!r} is given twice", param_hint="--tag")
        tags[name] = value
    return tags or None


def json_given(text: str, option: str) -> Any:
    """The JSON that is given for an argument or option.

    Raises:
        typer.BadParameter: it is none.
    """
    from mesh.local.parsing.texts import parse_json

    try:
        return parse_json(text)
    except ValueError as error:
        raise typer.BadParameter(f"not JSON: {error}", param_hint=option) from None


def value_given(text: str, parse: bool) -> Any:
    """The VALUE of a verb: text, or JSON where it is to be parsed; ``-`` is all of stdin.

    Raises:
        typer.BadParameter: it is no text, no JSON, or too long.
    """
    if text == STDIN:
        text = text_from_stdin("VALUE")
    return json_given(text, "VALUE") if parse else text


def text_from_stdin(argument: str) -> str:
    """All of stdin, its lines ended by line feeds.

    Raises:
        typer.BadParameter: it is no text, or too long.
    """
    from mesh.local.parsing.texts import read_at_most, text_of

    try:
        text = text_of(read_at_most(sys.stdin.buffer))
    except ValueError as error:
        raise typer.BadParameter(f"stdin: {error}", param_hint=argument) from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


def vector_given(text: str, option: str) -> list[float]:
    """A list of numbers, as JSON.

    Raises:
        typer.BadParameter: it is none.
    """
    found = json_given(text, option)
    if not isinstance(found, list) or not all(type(each) in (int, float) for each in found):
        raise typer.BadParameter("not a list of numbers: write [0.1, 0.2]", param_hint=option)
    try:
        return [float(each) for each in found]
    except OverflowError as error:
        raise typer.BadParameter(f"not a list of numbers: {error}", param_hint=option) from None


def mistaken_texts(refusal: str, words: list[str]) -> str:
    """A hint on values that were given as text where a skill takes something else.

    Args:
        refusal: what a peer found wrong with the inputs.
        words: the command line.

    Returns:
        A line for each that would do as JSON; "" where there is none.
    """
    from mesh.local.parsing.texts import parse_json

    hints = ""
    for word in words:
        key, _, text = word.partition("=")
        if f"{key}: {json.dumps(text, ensure_ascii=False)} is not of type" in refusal:
            with contextlib.suppress(ValueError):
                parse_json(text)
                hints += f"\n`{key}={text}` is a text; for JSON write `{key}:={text}`"
    return hints
