"""Turns a model's answer into HTML that runs nothing and loads nothing.

HTML in the answer stays text, an image becomes a link to it, and only links to other sites and to
mail addresses are live.

Answers in a chat are rendered by markdown-it-py in the server, with HTML off. It writes only its
own tags and escapes all text, so there is nothing for a sanitiser to remove. Images become links,
because a model that has read a hostile text can put secrets into an image's address. The page's
content security policy forbids such requests too.
"""

import html
import json
import re
from collections.abc import Sequence
from typing import Any

from markdown_it import MarkdownIt
from markdown_it.rules_block import StateBlock, table
from markdown_it.rules_inline import StateInline
from markdown_it.token import Token

LIVE = re.compile(r"https?://[^/\\]|mailto:", re.IGNORECASE)
"""Matches the addresses that become clickable links. An address within this site does not, because
it would open with the reader's rights."""
UNFINISHED_LINK = re.compile(r"!?\[([^\[\]\n]*)\]\([^()\s]*\Z")
NO_EMPHASIS = re.compile(
    r"(?<=[A-Za-z0-9)\]])(?:\*(?=[A-Za-z0-9(\[]|[-.]\d)|\*\*(?=-?\d))|(?<=\d)\*\*(?=\()|_{2,}"
)
"""The marks of a product, a power or a name such as ``__init__``, which Markdown would drop."""
CELL_BORDER = re.compile(r"(?<!\\)\|")
MARKS = ("`", "**", "*", "~~")


class _Parser(MarkdownIt):
    def validateLink(self, url: str) -> bool:  # noqa: N802
        return bool(LIVE.match(url))


def _opening(address: object) -> str:
    shown = html.escape(str(address))
    return f'<a href="{shown}" title="{shown}" target="_blank" rel="noopener noreferrer">'


def _link(renderer: Any, tokens: Sequence[Token], at: int, *_: Any) -> str:
    return _opening(tokens[at].attrs["href"])


def _image(renderer: Any, tokens: Sequence[Token], at: int, *_: Any) -> str:
    image = tokens[at]
    label = html.escape(f"[image: {image.content}]" if image.content else "[image]")
    return label if image.level else f"{_opening(image.attrs['src'])}{label}</a>"


def _item(renderer: Any, tokens: Sequence[Token], at: int, *more: Any) -> str:
    """Gives an item the number that was written, where Markdown would count on from the first."""
    if tokens[at].info:
        tokens[at].attrSet("value", int(tokens[at].info))
    return str(renderer.renderToken(tokens, at, *more))


def _no_emphasis(state: StateInline, silent: bool) -> bool:
    if not (found := NO_EMPHASIS.match(state.src, state.pos, state.posMax)):
        return False
    if not silent:
        state.pending += found[0]
    state.pos = found.end()
    return True


def _whole_table(state: StateBlock, first: int, end: int, silent: bool) -> bool:
    """Leaves a table as text if a row is wider than the header, and so would lose cells."""
    count, line = len(state.tokens), state.line
    if not table(state, first, end, silent):
        return False
    if silent:
        return True
    rows = [
        state.src[state.bMarks[at] + state.tShift[at] : state.eMarks[at]].strip()
        for at in range(first, state.line)
    ]
    widths = [len(CELL_BORDER.split(row.removeprefix("|").removesuffix("|"))) for row in rows]
    if max(widths) == widths[0]:
        return True
    del state.tokens[count:]
    state.line = line
    return False


# The definition of a reference would vanish, and a list that has just begun would make a heading
# of the line above it.
_PARSER = _Parser("js-default", {"html": False, "breaks": True}).disable(["reference", "lheading"])
_PARSER.inline.ruler.before("emphasis", "no_emphasis", _no_emphasis)
_PARSER.block.ruler.at("table", _whole_table, {"alt": ["paragraph", "reference"]})
_PARSER.add_render_rule("list_item_open", _item)
_PARSER.add_render_rule("link_open", _link)
_PARSER.add_render_rule("image", _image)


def rendered(text: str, *, is_growing: bool = False) -> str:
    """Returns the HTML of an answer. With `is_growing`, it may end in the middle of any markup."""
    if _is_json(text):
        return f"<pre>{html.escape(text)}</pre>"
    return str(_PARSER.render(_completed(text) if is_growing else text))


def _is_json(text: str) -> bool:
    """Returns whether an answer is JSON, whose indentation and backslashes Markdown would drop."""
    try:
        return text.lstrip().startswith(("{", "[")) and json.loads(text) is not None
    except (ValueError, RecursionError):
        return False


def _completed(text: str) -> str:
    """Closes what is open in the last paragraph, so that its marks do not flicker."""
    leaves = [each for each in _PARSER.parse(text) if each.nesting == 0]
    last, text_end = leaves[-1].content if leaves else "", text.rstrip()
    if not last or leaves[-1].type != "inline" or not text_end.endswith(last.rpartition("\n")[2]):
        return text
    lines = last.split("\n")
    if len(lines) <= 2 and all(line.startswith("|") for line in lines):  # A table begins.
        return text_end.removesuffix(last)
    closed = UNFINISHED_LINK.sub(r"\1", lines[-1]).rstrip("`*~ ")
    for mark in MARKS:
        if _stray_marks(closed + mark) < _stray_marks(closed):
            closed += mark
    is_better = _stray_marks(closed) < _stray_marks(lines[-1])
    return text_end.removesuffix(lines[-1]) + closed if is_better else text


def _stray_marks(line: str) -> int:
    """Counts the characters of markup that would be shown as they are."""
    parts = _PARSER.parseInline(line)[0].children or ()
    return sum(each.content.count(mark) for each in parts if each.type == "text" for mark in "`*~[")
