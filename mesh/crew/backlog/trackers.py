"""Reads the JSON of GitHub, GitLab, Gitea and beads: one list, several pages, or a line each."""

import json
import re
import time
from collections import defaultdict
from collections.abc import Collection, Iterator
from datetime import datetime
from typing import Any

from mesh.crew.backlog.drafts import CONTEXT_BYTES, Draft, Found, Known, Skipped
from mesh.crew.backlog.outline import prose_of, says_done
from mesh.crew.ids import slug
from mesh.crew.records import clipped
from mesh.local.parsing.texts import cause, decoder, shortened

Row = dict[str, Any]
"""An object whose keys are in lower case and have no underscores, because the trackers differ."""

_TEXTS = {
    "body": "", "description": "", "design": "Design", "acceptancecriteria": "Acceptance criteria",
    "notes": "Notes",
}  # fmt: skip
_OPEN = re.compile(r"|open|(?:re)?opened|in-?progress|to-?do|ready|new|backlog|pending|active")
_ADDRESS = re.compile(r"(\w+://[^/]+/(.+?)(?:/-)?/(?:issues|work_items)/)\d+")
_NO_WORK = (
    "gate", "milestone", "merge-request", "message", "molecule", "event", "agent", "role", "rig",
)  # fmt: skip
"""The types of beads that are no tasks."""
_CONNECTIONS = ("blockedby", "subissues")
_MEMBERS = ("OWNER", "MEMBER", "COLLABORATOR")
_MENTIONS_ORDER = re.compile("after|depend|blocked", re.IGNORECASE)
_ORDER_HEADING = re.compile(r"#+ +\W*(?:depends on|blocked by)\W*", re.IGNORECASE)
_PAGES = {"number": (30, 1000), "index": (30,), "iid": (20, 30), "id": (50,)}
"""How many issues the trackers list by default, and GitHub's search at most. The key of an issue's
number tells them apart."""
_USE_THE_LINE = 'use the line for your tracker under "Trackers" in the reference of crews'
_SPACE, _NUMBER = re.compile(r"\s*"), re.compile("[0-9]{1,20}")


def is_json(text: str) -> bool:
    """Return whether a text begins like a tracker's JSON, and not like a link or a checkbox."""
    return bool(re.match(r'\s*(?:\[\s*){0,2}(?:\{\s*"|(?<=[\[\s])\]\s*(?:$|[\[\],{]))', text))


def read_issues(text: str, known: Known) -> Found:
    """Return the issues of a text.

    Raises:
        ValueError: It is not valid, or is no list of issues.
    """
    found, rows = Found("JSON"), list[tuple[Row, Draft]]()
    seen: set[tuple[str, str]] = set()
    pages = [*_pages(text)]
    entries = [entry for page in pages for entry in page]
    for number, value in enumerate(entries, 1):
        row, place = _row(value), f"issue {number} of the list"
        if row.get("type") == "memory" and "title" not in row:
            continue  # `bd export` adds those.
        draft = _draft(place, row)
        if row.get("pullrequest") or row.keys() & {"head", "headrefname", "sourcebranch"}:
            if not draft.is_closed:
                found.skipped.append(Skipped(draft.place, draft.title, "it is a pull request"))
        # Pages overlap if an issue is opened while they are fetched.
        elif not draft.id or (draft.id, draft.title) not in seen:
            seen.add((draft.id, draft.title))
            rows.append((row, draft))
    _check_filtered([row for row, draft in rows if not draft.is_closed])
    _keep_ids(rows, known)
    _link_issues(rows)
    _link_beads(rows, known)
    if unread := sum(_take_comments(row, draft) for row, draft in rows if not draft.is_closed):
        found.warnings.append(
            f"{unread:,} comment{' reaches' if unread == 1 else 's reach'} no agent. Only those do "
            "that the file has in full, and that are from beads or from the repository's members"
        )
    found.drafts = [draft for _, draft in rows]
    # An empty last page shows that the list is whole.
    if entries and pages[-1] and len(entries) in _PAGES[_number_key(_row(entries[0]))]:
        found.unlisted = _beyond(found.drafts, known.listed)
        found.warnings.append(
            f"the list has exactly {len(entries):,} issues, which is where a tracker cuts one "
            f"short. If there are more, {_USE_THE_LINE}"
        )
    return found


def _check_filtered(rows: list[Row]) -> None:
    """Refuse a plain reply of Gitea's API in which the filter by label has had no effect."""
    if not rows or not all("originalauthorid" in it and "dependencies" not in it for it in rows):
        return
    labels = [{_text(_row(it).get("name")) for it in _list(row.get("labels"))} for row in rows]
    if not set.intersection(*labels):
        raise ValueError(
            "its issues have no label in common, so it may have anybody's issues. Gitea lists them "
            f"all if `labels=` is misspelt or names an organisation's label: {_USE_THE_LINE}"
        )


def _beyond(page: list[Draft], ids: Collection[str]) -> set[str]:
    """Return the ids that a page lacks, and that may be on the next one."""
    missing = set(ids) - {draft.id for draft in page}
    numbers = [int(draft.id) for draft in page if _NUMBER.fullmatch(draft.id)]
    if not numbers or len(numbers) < len(page) or numbers != sorted(numbers, reverse=True):
        return missing
    # The newest come first, so a missing issue that is newer than the last has left the list.
    return {id for id in missing if not _NUMBER.fullmatch(id) or int(id) < numbers[-1]}


def _pages(text: str) -> Iterator[list[Any]]:
    at = 0
    while (at := _SPACE.match(text, at).end()) < len(text):  # type: ignore[union-attr]
        try:
            value, at = decoder.raw_decode(text, at)
        except json.JSONDecodeError as error:
            why = f"line {error.lineno}: {cause(text, error)}"
            raise ValueError(f"it is not valid JSON: {why}") from None
        except RecursionError:
            raise ValueError("it is not valid JSON: nested too deep") from None
        yield from map(_unwrapped, value if value and isinstance(value, list) else [value])


def _unwrapped(page: Any) -> list[Any]:
    """Return the issues of a page, which may be one issue, or have an envelope."""
    match page:
        case {"total_count": _, "items": items}:
            if page.get("incomplete_results"):
                raise ValueError("GitHub's search says that this list is incomplete")
            return _list(items)
        case {"schema_version": _, "data": data}:
            if _row(page.get("pagination")).get("truncated"):
                raise ValueError(f"beads says that this list is incomplete: {_USE_THE_LINE}")
            page = data
    return page if isinstance(page, list) else [page]


def _row(value: Any) -> Row:
    pairs = value.items() if isinstance(value, dict) else ()
    return {key.lower().replace("_", ""): each for key, each in pairs}


def _list(value: Any) -> list[Any]:
    """Return a list that may be wrapped as in GraphQL."""
    value = value.get("nodes") if isinstance(value, dict) else value
    return value if isinstance(value, list) else []


def _text(value: Any) -> str:
    """Return a value as text. JSON can have half of a surrogate pair, which cannot be stored."""
    return "" if value is None else str(value).encode(errors="replace").decode()


def _number_key(row: Row) -> str:
    return next((key for key in ("number", "iid", "index") if key in row), "id")


def _number(row: Row) -> str:
    value = row.get(_number_key(row))
    return _text(int(value) if isinstance(value, float) and value.is_integer() else value)


def _address(row: Row) -> str:
    return _text(row.get("htmlurl") or row.get("weburl") or row.get("url"))


def _state(row: Row) -> str:
    state = _text(row.get("state") or row.get("status")).lower()
    is_closed = row.get("closed") is True or state in ("tombstone", "merged") or says_done(state)
    return "closed" if is_closed else state


def _draft(place: str, row: Row) -> Draft:
    if "title" not in row and (said := row.get("message") or row.get("error")):
        raise ValueError(f"it is no list of issues, but an error: {shortened(_text(said))!r}")
    lacks_body = row.keys() & {"number", "index"} and "body" not in row
    if not isinstance(row.get("title"), str) or lacks_body:
        raise ValueError(
            f"{place} lacks its title or its body. The crew reads the JSON of GitHub, GitLab, "
            "Gitea and beads, such as that of `gh issue list --json number,title,body`"
        )
    if isinstance(row.get("state") or row.get("status"), dict | list):
        raise ValueError(
            f"{place} has a state that is no text, as in Linear or Jira. The crew reads the JSON "
            "of GitHub, GitLab, Gitea and beads: convert it to `id`, `title`, `body` and `state`"
        )
    parts = [
        f"{heading}:\n" * bool(heading) + _text(row[key])
        for key, heading in _TEXTS.items()
        if row.get(key) and not isinstance(row[key], list)
    ]
    text, id = re.sub("\r\n?", "\n", "\n\n".join(parts)), _number(row)
    place = f"issue {shortened(id)}" if id else place
    draft = Draft(place, _text(row["title"]), text.split("\n"), id=id, number=id, is_issue=True)
    draft.is_numbered, draft.is_closed = bool(id), _state(row) == "closed"
    draft.held = _held(row)
    draft.is_set_aside = bool(draft.held)
    draft.is_reopened, draft.updated = _is_reopened(row), _updated(row)
    if _MENTIONS_ORDER.search(text):
        if address := _ADDRESS.fullmatch(_address(row)):
            draft.number_prefixes = address[1], f"{address[2]}#"
        draft.prose = prose_of(text)
        draft.after += _listed_predecessors(draft)
    return draft


def _is_reopened(row: Row) -> bool | None:
    """Return whether an open issue has been closed before, or None if its row does not say."""
    if "reopened" in (_state(row), _text(row.get("statereason")).lower()):
        return True
    return False if "statereason" in row else None


def _updated(row: Row) -> float:
    """Return when an issue has last changed, or 0 if its row does not say."""
    try:
        return datetime.fromisoformat(_text(row.get("updatedat"))).timestamp()
    except (ValueError, OverflowError, OSError):
        return 0.0


def _held(row: Row) -> str:
    if (state := _state(row)) != "closed" and not _OPEN.fullmatch(slug(state)):
        return f"it is {shortened(state)}"
    if row.get("istemplate") or row.get("pinned") is True or row.get("issuetype") in _NO_WORK:
        return "it is no task"
    until = _text(row.get("deferuntil"))
    if until and datetime.fromisoformat(until).timestamp() > time.time():
        return f"it is deferred until {until}"
    return ""


def _listed_predecessors(draft: Draft) -> Iterator[str]:
    """Yield the issues that are listed below a heading such as "Blocked by", as in a form."""
    is_below = False
    for number, line in enumerate(draft.lines):
        if re.match("#+ ", line):
            is_below = bool(_ORDER_HEADING.fullmatch(line))
        elif is_below and number in draft.prose and re.match(r"[-*+\s]*(?:\[.\] )?#\d", line):
            yield from re.findall(r"(?<![\w/])#(\d+)", line)


def _keep_ids(rows: list[tuple[Row, Draft]], known: Known) -> None:
    """Keep GitLab's global ids for a crew that has stored its issues under those."""
    pairs = [(_text(row["id"]), it) for row, it in rows if "iid" in row and "id" in row]

    def is_stored(id: str, draft: Draft) -> bool:
        if id in known.items:
            return known.items[id].title.split() == draft.title.split()
        return any(draft.lines) and known.has_text(id, "\n".join(draft.lines))

    if any(is_stored(id, it) and not is_stored(it.id, it) for id, it in pairs):
        for id, draft in pairs:
            draft.id = id


def _link_issues(rows: list[tuple[Row, Draft]]) -> None:
    """Take the blockers, sub-issues and parents of GitHub, GitLab and Gitea."""
    by_number = {draft.number: draft for _, draft in rows}

    def name(row: Row, other: Row) -> str:
        """Return another issue's number, or its address if it is in another repository."""
        number = _number(other)
        own, its = _address(row), _address(other)
        if own and its:
            # GitLab has one repository's issues below both `issues` and `work_items`.
            return number if own.rsplit("/", 2)[0] == its.rsplit("/", 2)[0] else its
        listed, title = by_number.get(number), _text(other.get("title"))
        is_other = listed is not None and title not in ("", listed.title)
        return (its or f"{number} of another repository") if is_other else number

    by_url = {_text(row["url"]): draft for row, draft in rows if row.get("url")}
    children = defaultdict[str, list[Row]](list)
    for row, _ in rows:
        parent = _row(row.get("parent"))
        above = by_number.get(name(row, parent)) if parent else None
        if above := above or by_url.get(_text(row.get("parentissueurl"))):
            children[above.number].append(row)
    for row, draft in rows:
        blockers = [*map(_row, _list(row.get("blockedby")))]
        blockers += [it for it in map(_row, _list(row.get("dependencies"))) if "number" in it]
        links = map(_row, _list(row.get("links")))
        blockers += [it for it in links if it.get("linktype") == "is_blocked_by"]
        parts = [*map(_row, _list(row.get("subissues")))]
        for other in _open([*blockers, *parts]):
            (draft.blockers if _state(other) else draft.after).append(name(row, other))
        draft.after += map(_number, children[draft.number])
        open_parts = {name(row, it) for it in _open([*parts, *children[draft.number]])}
        if _counts_more(row, len(_open(blockers)), len(open_parts)):
            draft.held = "the list does not name all that blocks it"


def _open(rows: list[Row]) -> list[Row]:
    return [it for it in rows if _number(it) and _state(it) != "closed"]


def _counts_more(row: Row, blockers: int, parts: int) -> bool:
    """Return whether GitHub counts more open blockers or sub-issues than the list names."""

    def count(key: str, field: str) -> int:
        return it if isinstance(it := _row(row.get(key)).get(field), int) else 0

    return (
        any(count(key, "totalcount") > len(_list(row.get(key))) for key in _CONNECTIONS)
        or count("issuedependenciessummary", "blockedby") > blockers
        or count("subissuessummary", "total") - count("subissuessummary", "completed") > parts
    )


def _link_beads(rows: list[tuple[Row, Draft]], known: Known) -> None:
    """Take the dependencies of beads, where what blocks a parent also blocks its children."""
    by_id, links = {draft.id: draft for _, draft in rows}, list[tuple[Draft, str, Row]]()
    for row, draft in rows:
        given = row.get("dependencies") or []
        if not (isinstance(given, list) and all(isinstance(each, dict) for each in given)):
            raise ValueError(f"{draft.place}: its dependencies are not a list of objects")
        links += [
            (draft, _text(it.get("dependsonid") or it.get("id")), it) for it in map(_row, given)
        ]
    children = defaultdict[str, list[Draft]](list)
    for draft, other, link in links:
        if _kind(link) == "parent-child":
            children[other].append(draft)
    own = {
        draft.id: draft.held
        for _, draft in rows
        if draft.held in ("it is deferred", "it is blocked")
    }
    for id, why in own.items():
        for below in _family(by_id[id], children)[1:]:
            below.held = below.held or f"it is part of {id}, and {why}"
            below.is_set_aside = True
    for draft, other, link in links:
        kind = _kind(link)
        if draft.is_closed or kind not in ("blocks", "waits-for", "conditional-blocks"):
            continue
        family = _family(draft, children)
        awaited = [other] if kind == "blocks" else [it.id for it in children.get(other, ())]
        awaited = [it for it in awaited if all(it != each.id for each in family)]
        is_unknown = kind == "blocks" and not (_state(link) or other in by_id or known.has(other))
        for each in family:
            if kind == "conditional-blocks":
                each.held = f"it is meant to run only if {other} fails"
                each.is_set_aside = True
            elif is_unknown:
                each.held = each.held or (
                    f"it is blocked by {shortened(other)}, which is not in the list and may be an "
                    "open gate: list all beads with `bd export`"
                )
            elif kind == "waits-for" or not _state(link):
                each.after += awaited
            elif _state(link) != "closed":
                each.blockers += awaited
    for id in by_id.keys() & children.keys():
        by_id[id].after += [each.id for each in children[id]]


def _kind(link: Row) -> str:
    return _text(link.get("dependencytype") or link.get("type"))


def _family(draft: Draft, children: dict[str, list[Draft]]) -> list[Draft]:
    """Return an issue and all below it."""
    family, ids = [draft], {draft.id}
    for each in family:
        new = [child for child in children.get(each.id, ()) if child.id not in ids]
        ids.update(child.id for child in new)
        family += new
    return family


def _take_comments(row: Row, draft: Draft) -> int:
    """Keep the members' comments for the prompt, and return how many others there are."""
    comments = [_row(it) for key in ("comments", "notes") for it in _list(row.get(key))]
    comments = [it for it in comments if not (it.get("isminimized") or it.get("system"))]
    said = []
    for comment in comments:
        # Only those who may write to the repository can comment in beads.
        if comment.get("authorassociation") in _MEMBERS or {"issueid", "text"} <= comment.keys():
            author = comment.get("author") or comment.get("user")
            who = _text(_row(author).get("login") if isinstance(author, dict) else author)
            text = _text(comment.get("body", comment.get("text"))).strip()
            said.append(f"{who or 'A member'} has commented on the issue:\n{text}")
    draft.context = clipped("\n\n".join(said), CONTEXT_BYTES, keeps_end=True)
    counts = [row.get(key) for key in ("comments", "usernotescount", "commentcount")]
    return (len(comments) or next((it for it in counts if isinstance(it, int)), 0)) - len(said)
