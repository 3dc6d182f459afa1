"""Tells which format a backlog has, and returns its items. It does no I/O."""

import re
import unicodedata
from collections import Counter
from dataclasses import dataclass
from pathlib import PurePath

from mesh.crew.backlog.drafts import Known, Signs, Skipped
from mesh.crew.backlog.linking import link
from mesh.crew.backlog.markdown import read_markdown
from mesh.crew.backlog.trackers import is_json, read_issues
from mesh.crew.errors import CrewError
from mesh.crew.ids import slug
from mesh.crew.records import Item
from mesh.local.parsing.texts import text_of

ITEMS_LIMIT = 10_000
_OTHER_FORMATS = {
    ".csv": "CSV", ".tsv": "CSV", ".xls": "a spreadsheet", ".xlsx": "a spreadsheet",
    ".ods": "a spreadsheet", ".yaml": "YAML", ".yml": "YAML", ".toml": "TOML", ".xml": "XML",
    ".html": "HTML", ".docx": "a Word document", ".pdf": "PDF",
}  # fmt: skip
_BEGINNINGS = {
    "CSV": re.compile(
        r'(?:[\w" -]*[,;\t])*"?(?:title|summary)"?(?:[,;\t][^\n]*|(?<=[,;\t]title))$'
    ),
    "HTML": re.compile(r"<(?:!doctype|html)"),
    "XML": re.compile(r"<\?xml"),
}
_ADVICE = "A backlog is Markdown, or the JSON of GitHub, GitLab, Gitea or beads"


class NoItems(CrewError):
    """A Markdown file has no item, whether open or done."""


@dataclass
class Backlog:
    """The open items of a file, in its order.

    Attributes:
        reading: What its items are: a value of the setting `items`, a tool's name, or "JSON".
        done: How many more it has that are done.
        closed: The tracker's issues among those.
        unlisted: The crew's issues that may be missing only because this is a first page.
        undone: Those of the skipped things that are open items, and that nobody has set aside.
        signs: What it says of each id, also of those that are done or skipped.
        texts: Each of those ids with the digest of its text.
    """

    items: list[Item]
    reading: str
    done: int
    skipped: list[Skipped]
    warnings: list[str]
    closed: set[str]
    unlisted: set[str]
    undone: list[Skipped]
    signs: dict[str, Signs]
    texts: set[tuple[str, str]]


def name_of(path: PurePath) -> str:
    """Return the name of the backlog in a file."""
    return slug(path.stem) or "backlog"


def read_backlog(path: PurePath, data: bytes, items: str, known: Known) -> Backlog:
    """Return the items in a file's bytes. `items` is that setting.

    Raises:
        CrewError: The file is no backlog, can be read in two ways, or has a mistake.
    """
    try:
        if other := _OTHER_FORMATS.get(path.suffix.lower()):
            raise ValueError(f"it is {other}. {_ADVICE}")
        text = unicodedata.normalize("NFC", re.sub("\r\n?", "\n", text_of(data)))
        return _read(text, items, known, is_named_json=path.suffix.lower().startswith(".json"))
    except NoItems as error:
        raise NoItems(f"{path}: {error}") from None
    except ValueError as error:
        raise CrewError(f"{path}: {error}") from None


def _read(text: str, setting: str, known: Known, *, is_named_json: bool) -> Backlog:
    first = text.lstrip()[:1000].partition("\n")[0].lower()
    if other := next((name for name, it in _BEGINNINGS.items() if it.match(first)), ""):
        raise ValueError(f"it is {other}. {_ADVICE}")
    if is_named_json and not first:
        raise ValueError("it is empty. A tracker with nothing to do gives []")
    if is_named_json or is_json(text):
        found = read_issues(text, known)
    elif not (found := read_markdown(text, setting, known)).drafts:
        raise NoItems(
            f'it has no item, with items = "{setting}"'
            if setting
            else "it has no item: begin each with a heading such as `## Fix the total`, or with a "
            "checkbox such as `- [ ] Fix the total`"
        )
    done = sum(draft.is_closed for draft in found.drafts)
    if (count := len(found.drafts) - done) > ITEMS_LIMIT:
        raise ValueError(f"it has {count:,} open items, and the limit is {ITEMS_LIMIT:,}")
    items = link(found, known)
    warnings = list(dict.fromkeys(found.warnings))
    closed = {draft.id for draft in found.drafts if draft.is_closed and draft.is_numbered}
    wanted = [it for it in found.drafts if not (it.is_closed or it.is_set_aside)]
    undone = [Skipped(it.place, it.title, it.held) for it in wanted if it.held]
    twins = Counter(it.id for it in found.drafts if it.is_closed and not it.is_numbered)
    signs = {it.id: Signs(twins[it.id], it.is_reopened, it.updated) for it in found.drafts}
    texts = {(it.id, Item(it.id, "", "\n".join(it.lines)).text_digest) for it in found.drafts}
    return Backlog(
        items, found.reading, done, found.skipped, warnings, closed, found.unlisted, undone, signs,
        texts,
    )  # fmt: skip
