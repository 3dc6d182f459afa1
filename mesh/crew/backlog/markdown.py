"""Decides what the items of a Markdown file are: its ## headings, its ### headings or its boxes.

The setting `items` decides. Without it, a crew keeps the reading under which it knows the file's
items. Otherwise the file has to leave no doubt.

Invariants:
    crew-accounted: each heading and checkbox is an item, is part of one or above one, is done, or
        is named as skipped.
"""

import re
import textwrap
from collections.abc import Iterator
from itertools import zip_longest

from mesh.crew.backlog import plans
from mesh.crew.backlog.drafts import FIELD, TITLE_BYTES, Draft, Found, Known, Skipped
from mesh.crew.backlog.outline import Box, Heading, Outline, place_of
from mesh.crew.ids import slug

CHECKBOXES = "checkboxes"
SHORT_TITLE = 72
_COMMENTARY = re.compile(r"notes?|overview|legend|background|references|(?:table-of-)?contents")
_GROUP = re.compile(
    r"to-?dos?|tasks|backlog|open|doing|in-progress|now|next|up-next|later|someday|ideas|bugs"
    r"|features|planned|urgent|p\d|(?:(?:high|medium|low|top)(?:-priority)?)"
    r"|(?:open|remaining|pending)-(?:tasks|items|work)"
)
_STAGE = re.compile(r"(?:phase|sprint|milestone|week)-\d.*|v\d[\d-]*")
_PART = re.compile(
    r"description|summary|context|background|problem|goals?|why|what|how|details|notes?|tasks?"
    r"|steps.*|acceptance.*|requirements|solution|scope|files|tests?|expected.*|actual.*|done-when"
)
"""The usual headings within an item."""


def read_markdown(text: str, items: str, known: Known) -> Found:
    """Return what a text has. `items` is that setting.

    Raises:
        ValueError: It can be read in two ways, or has a mistake.
    """
    outline = Outline(text)
    reading = items or _kept_reading(outline, known)
    plan = plans.read_plan(outline, known) if reading in ("", CHECKBOXES) else None
    if plan is not None:
        found, spans = plan, [(box.start, box.end) for box in outline.boxes]
    elif (reading := reading or _evident_reading(outline)) == CHECKBOXES:
        found, spans = _from_boxes(outline), [(box.start, box.end) for box in outline.boxes]
    else:
        outline.refuse_glued(reading)
        headings = [it for it in _at(outline, len(reading)) if _is_item(outline, it, known)]
        found, spans = Found(reading), [(it.start, it.end) for it in headings]
        found.drafts = [_from_heading(outline, it) for it in headings]
        for heading in headings if not (items or reading == "###") else ():
            if not heading.is_done and (doubt := _doubt(outline, heading)):
                found.warnings.append(
                    f"{heading.title!r} is one item, although {doubt[0]}. The setting `items` says "
                    "what the items are"
                )
    found.skipped += _left_out(outline, spans, found.reading)
    found.skipped.sort(key=lambda each: int(each.place.split()[1]))
    return found


def _at(outline: Outline, level: int) -> list[Heading]:
    return [each for each in outline.headings if each.level == level]


def _is_item(outline: Outline, heading: Heading, known: Known) -> bool:
    """Return whether a heading of the items' level is one, and not a remark about the others."""
    if not any(_COMMENTARY.fullmatch(it.name) for it in heading.path if it.level > 1):
        return True
    return known.has(slug(heading.title)) or bool(_from_heading(outline, heading).id)


# The choice of a reading.


def _kept_reading(outline: Outline, known: Known) -> str:
    """Return the reading that yields the most of the crew's items, or "" if none yields any."""
    if not (known.listed or known.landed):
        return ""

    def ids(part: Heading | Box) -> set[str]:
        below = outline.lines[part.start + 1 : min(part.end, part.start + 5)]
        fields = [it for it in map(FIELD.fullmatch, below) if it and it[1].lower() == "id"]
        return {it[2].strip().strip("`") for it in fields[:1]} or {slug(part.title)}

    found = {
        "##": {id for it in _at(outline, 2) for id in ids(it)},
        "###": {id for it in _at(outline, 3) for id in ids(it)},
        CHECKBOXES: {id for it in outline.boxes for id in ids(it)} | plans.labels(outline),
    }
    counts = {
        reading: (len(each.intersection(known.listed)), len(each.intersection(known.landed)))
        for reading, each in found.items()
    }
    best = max(counts, key=counts.__getitem__)
    return best if any(counts[best]) else ""


def _evident_reading(outline: Outline) -> str:
    def at(level: int) -> list[Heading]:
        return [it for it in _at(outline, level) if _is_item(outline, it, Known())]

    def refuse(line: int, why: str, *readings: str) -> ValueError:
        choices = ", or ".join(f'items = "{each}"' for each in readings)
        return ValueError(
            f"{place_of(line)}: this file can be read in two ways, because {why}. Say what its "
            f"items are in crew.toml, with {choices}, and check that with --dry-run"
        )

    def refuse_boxes_outside(level: int) -> None:
        for box in (it for it in outline.boxes if not it.is_done):
            if box.heading is None or all(it.level != level for it in box.heading.path):
                why = f"this checkbox is below no {'#' * level} heading"
                raise refuse(box.start, why, CHECKBOXES, "#" * level)

    sections = [it for it in at(2) if not it.is_archive]
    if not (all(map(_is_group, sections)) and (outline.boxes or at(3))):
        refuse_boxes_outside(2)
        for heading, following in zip_longest(at(2), at(2)[1:]):
            is_bare = not (heading.has_text or heading.children or heading.boxes)
            if heading.is_archive and is_bare and following and not following.is_done:
                raise ValueError(
                    f"{place_of(heading.start)}: the ## headings below {heading.title!r} may be "
                    f"done or open. Write `# {heading.title}` if they are done, or set "
                    'items = "##" in crew.toml'
                )
            if not heading.is_done and (doubt := _doubt(outline, heading)):
                why = f"{heading.title!r} may be one item, but {doubt[0]}"
                raise refuse(heading.start, why, "##", doubt[1])
        return "##"
    sections = [it for it in at(3) if not it.is_done and not _is_group(it)]
    if not outline.boxes:
        return "###"
    for heading in (it for it in sections if it.has_text):
        if not any(it.boxes for it in at(3) if not it.is_done):
            refuse_boxes_outside(3)
            return "###"
        why = f"{heading.title!r} has a text like an item, but there are also checkboxes"
        raise refuse(heading.start, why, "###", CHECKBOXES)
    if sections and all(box.is_done for box in outline.boxes):
        return CHECKBOXES if any(it.boxes for it in sections) else "###"
    return CHECKBOXES


def _is_group(heading: Heading) -> bool:
    """Return whether a heading has a usual name for a set of items."""
    if _STAGE.fullmatch(heading.name):
        return bool(heading.boxes) or any(not _PART.fullmatch(it.name) for it in heading.children)
    return bool(_GROUP.fullmatch(heading.name))


def _doubt(outline: Outline, heading: Heading) -> tuple[str, str] | None:
    """Return why a ## heading may be a set of items, and the reading which would find those."""
    others = [it for it in heading.children if not _PART.fullmatch(it.name)]
    inner = "###" if others and not heading.boxes else CHECKBOXES
    first = next((it for it in outline.lines[heading.start + 1 : heading.end] if it.strip()), "-")
    is_prose = FIELD.fullmatch(first) or not re.match(r"\s*(?:[-*+]|\d+[.)])(?:\s|$)", first)
    if _is_group(heading) and (heading.boxes or heading.children or not is_prose):
        return "its title is that of a set of items", inner
    if others and not heading.has_text:
        return "it has only further headings", inner
    if heading.boxes and not (heading.has_text or heading.children):
        return "it has only checkboxes", inner
    return None


# The readings.


def _from_heading(outline: Outline, heading: Heading) -> Draft:
    title = re.sub(r"^\[[ xX]?\]\s+", "", heading.title).strip("~" * heading.is_done)
    draft = outline.draft(title, heading.start, heading.end)
    draft.is_closed |= heading.is_done
    return draft


def _from_boxes(outline: Outline) -> Found:
    """Make an item of each checkbox. One with further checkboxes inside it comes after those."""
    found, drafts = Found(CHECKBOXES), dict[Box, Draft]()
    for box in outline.boxes:
        draft = outline.draft(box.title, box.start, box.end)
        draft.is_closed, draft.context = draft.is_closed or box.is_done, box.context
        if len(box.title.encode()) > TITLE_BYTES:
            draft.lines.insert(0, box.title)
            draft.prose = {number + 1 for number in draft.prose}
            draft.id = draft.id or slug(box.title)
            draft.title = textwrap.shorten(box.title, SHORT_TITLE, placeholder=" …")
        found.drafts.append(draft)
        if not box.title:
            draft.held = "it has no title"
        elif box.is_optional:
            draft.held = "its star makes it optional"
        elif box.mark:
            draft.held = f"[{box.mark}] is neither open nor ticked"
        if draft.held:
            draft.is_set_aside = True
            continue
        drafts[box], parent = draft, box.parent
        while parent is not None and parent not in drafts:
            parent = parent.parent
        if parent is not None:
            drafts[parent].after.append(draft.id or slug(draft.title))
    return found


def _left_out(outline: Outline, spans: list[tuple[int, int]], reading: str) -> Iterator[Skipped]:
    """Yield the headings and checkboxes that lie outside the lines of all items."""
    inside = {line for span in spans for line in range(*span)}
    for heading in outline.sections_without(inside):
        why = f"it has no {reading} heading" if "#" in reading else "it has no checkbox"
        if "#" in reading and _COMMENTARY.fullmatch(heading.name):
            why = "it looks like a remark. An `id:` line makes a heading an item"
        yield Skipped(place_of(heading.start), heading.title, why)
    for box in (it for it in outline.boxes if not it.is_ticked):
        if box.heading is not None and box.heading.is_done:
            above = next(it for it in box.heading.path if it.is_done)
            if "#" not in reading or above.is_archive:
                why = f"it is open, but stands below {above.title!r}"
                yield Skipped(place_of(box.start), box.title, why)
        elif box.start not in inside:
            yield Skipped(place_of(box.start), box.title, f"it is in no {reading} item")
    for line in outline.strays:
        if line not in inside or "#" not in reading:
            why = "a checkbox has to be written as `- [ ] Title`, outside code and HTML"
            yield Skipped(place_of(line), outline.lines[line].strip(), why)
