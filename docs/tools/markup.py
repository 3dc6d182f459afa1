"""Turns docstrings and help texts into Markdown that reads the same in a forge and on the site."""

import re
from collections.abc import Iterable, Sequence


def prose(text: str) -> str:
    """Returns a docstring's text with one line for each paragraph or item of a list."""
    blocks = []
    for block in re.split(r"\n\s*\n", text.replace("\b\n", "").strip("\n")):
        if not block.startswith(("    ", "```")):
            block = re.sub(r"\n(?!- ) *", " ", block).replace("``", "`")
            block = re.sub(r"`[^`]*`|[*<]|(?<![\w-])--[a-z][\w-]*", _protected, block)
            block = re.sub(r"::$", ":", block)
        blocks.append(block)
    return "\n\n".join(blocks)


def _protected(found: re.Match[str]) -> str:
    if found[0].startswith("--"):
        return f"`{found[0]}`"
    return {"*": r"\*", "<": "&lt;"}.get(found[0], found[0])


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Returns a table without its empty columns, or "" if it has no rows."""
    columns = [column for column in zip(heads, *rows, strict=True) if any(column[1:])]
    lines = [
        "| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in row) + " |"
        for row in zip(*columns, strict=True)
    ]
    return "\n".join([lines[0], "|" + "---|" * len(columns), *lines[1:]]) if lines else ""


def paragraphs(blocks: Iterable[str]) -> str:
    """Joins the blocks that are not empty."""
    return "\n\n".join(filter(None, blocks))


def codes(names: Iterable[object]) -> str:
    """Lists names as code."""
    return ", ".join(f"`{name}`" for name in names)


def link_to(heading: str, label: str = "", page: str = "") -> str:
    """Returns a link to a heading."""
    anchor = re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
    return f"[`{label or heading}`]({page}#{anchor})"
