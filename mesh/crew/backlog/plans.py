"""Reads the task lists of Spec Kit and Kiro, whose checkboxes have numbers and an order.

Spec Kit numbers its tasks T001, T002 and so on. They run in turn, but neighbours with the mark [P]
run side by side. Kiro numbers them 1., 1.1 and so on, and a task with subtasks is only their title.
They run in turn, unless a block of JSON puts them into waves.
"""

import re
import textwrap
from itertools import groupby

import msgspec

from mesh.crew.backlog.drafts import CONTEXT_BYTES, PREDECESSORS_LIMIT, Draft, Found, Known, Skipped
from mesh.crew.backlog.outline import Box, Outline, place_of
from mesh.crew.ids import slug
from mesh.crew.records import clipped

TITLE_CHARACTERS = 200
SPEC_KIT, KIRO = "Spec Kit", "Kiro"
_LABELS = {
    SPEC_KIT: re.compile(r"[*`\[]*(T\d{3,}[a-zA-Z]?(?:[.-]\d+)?)[*`\]:.]*\s+((?:\[\w+\]\s*)*)(.+)"),
    KIRO: re.compile(r"\**(\d+(?:\.\d+)*[a-z]?)\.?\**\s+(\(P\)\s*|)(.+)"),
}
_DEPENDS = re.compile(r"depends on:?((?:[\s,]|and|T\d{3,}[a-z]?)+)", re.IGNORECASE)

Turn = tuple[int, int]
"""Tasks with the same turn run side by side, after those with an earlier one."""


class _Wave(msgspec.Struct):
    tasks: list[str | int]


class _Graph(msgspec.Struct):
    waves: list[_Wave]


def labels(outline: Outline) -> set[str]:
    """Return the numbers of a plan's tasks."""
    return {found[1] for found in _tasks(outline)[1].values()}


def _tasks(outline: Outline) -> tuple[str, dict[Box, re.Match[str]]]:
    """Return the tool that has written a file, and its tasks, if most checkboxes are such."""
    # People number their own lists too, and mean no order by that.
    is_kiro = any(it.name.startswith("implementation-plan") for it in outline.headings[:1]) or any(
        "_Requirements:" in line for line in outline.lines
    )
    outermost = [box for box in outline.boxes if box.parent is None]
    for tool in (SPEC_KIT, *[KIRO] * is_kiro):
        tasks = {box: it for box in outline.boxes if (it := _LABELS[tool].fullmatch(box.title))}
        if 3 * sum(box in tasks for box in outermost) > len(outermost):
            return tool, tasks
    return "", {}


def read_plan(outline: Outline, known: Known) -> Found | None:
    """Return a plan's tasks, or None if it is none, or the crew knows them as plain checkboxes."""
    tool, tasks = _tasks(outline)
    if not tasks or any(known.has(slug(box.title)) for box in tasks):
        return None
    found, by_label = Found(tool), {it[1]: box for box, it in tasks.items()}
    above = {box: by_label.get(it[1].rpartition(".")[0], box.parent) for box, it in tasks.items()}
    titles = {above[box] for box in tasks if not box.is_optional} if tool == KIRO else set()
    drafts: dict[Box, Draft] = {}
    for box in outline.boxes:
        if box not in tasks:
            if box.parent is None and not box.is_done:
                found.skipped.append(Skipped(place_of(box.start), box.title, "it has no number"))
        elif box not in titles:
            draft = drafts[box] = _draft(outline, box, tasks)
            if (parent := above[box]) is not None and parent in tasks:
                whole = "\n".join(_draft(outline, parent, tasks).lines).strip()
                draft.context = f"{draft.context}\n\nIt is a part of: {whole}".strip()
                if parent.is_optional:
                    draft.held, draft.is_set_aside = "it is part of an optional task", True
            draft.context = clipped(draft.context, CONTEXT_BYTES)
    found.drafts = list(drafts.values())
    turns = _waves(outline, drafts) or _in_turn(drafts, tasks)
    _order([(turns[box], it) for box, it in drafts.items() if not (it.is_closed or it.held)])
    return found


def _draft(outline: Outline, box: Box, tasks: dict[Box, re.Match[str]]) -> Draft:
    """Return a task. Its text has its title, because a plan that is written anew reuses numbers."""
    label, _, title = tasks[box].groups()
    end = next((each.start for each in box.children if each in tasks), box.end)
    short = textwrap.shorten(title, TITLE_CHARACTERS, placeholder=" …")
    draft = outline.draft(short, box.start, end)
    draft.lines.insert(0, title)
    draft.prose = {number + 1 for number in draft.prose}
    draft.id, draft.number = draft.id or label, label
    draft.is_closed, draft.context = box.is_done, box.context
    draft.held = "its star makes it optional" * box.is_optional
    draft.is_set_aside = box.is_optional
    return draft


def _in_turn(drafts: dict[Box, Draft], tasks: dict[Box, re.Match[str]]) -> dict[Box, Turn]:
    turns: dict[Box, Turn] = {}
    beside: dict[str, Box] = {}
    """The tasks so far that the next one may run beside."""
    for number, (box, draft) in enumerate(drafts.items()):
        is_parallel = bool(re.search(r"[\[(]P[\])]", tasks[box][2]))
        needed = re.findall(r"T\w+", " ".join(_DEPENDS.findall("\n".join(draft.lines))))
        first = next(iter(beside.values()), None)
        if (
            first is None
            or not is_parallel
            or (first.heading, first.parent) != (box.heading, box.parent)
            or any(each in beside for each in needed)
        ):
            beside, first = {}, box
        turns[box] = turns.get(first, (number, 0))
        if is_parallel:
            beside[draft.number] = box
    return turns


def _waves(outline: Outline, drafts: dict[Box, Draft]) -> dict[Box, Turn]:
    """Return Kiro's waves, if any. A task in none, such as a checkpoint, follows all above it."""
    for block in (each for each in outline.code if '"waves"' in each):
        try:
            graph = msgspec.json.decode(block, type=_Graph)
        except (msgspec.MsgspecError, RecursionError):
            continue  # The tasks then run in turn.
        waves = {str(it): number for number, wave in enumerate(graph.waves) for it in wave.tasks}
        turns, latest = dict[Box, Turn](), -1
        for number, (box, draft) in enumerate(drafts.items(), 1):
            wave = waves.get(draft.number, waves.get(draft.number.partition(".")[0]))
            turns[box] = (latest, number) if wave is None else (wave, 0)
            latest = max(latest, turns[box][0])
        return turns
    return {}


def _order(tasks: list[tuple[Turn, Draft]]) -> None:
    """Put each open task after those of the turn before it."""
    earlier: list[str] = []
    size = PREDECESSORS_LIMIT // 2  # That leaves room for predecessors which a task names itself.
    for _, same in groupby(sorted(tasks, key=lambda it: it[0]), key=lambda it: it[0]):
        turn = [draft for _, draft in same]
        for start in range(0, len(turn), size):
            for draft in turn[start : start + size]:
                draft.after += earlier
            earlier = [draft.id for draft in turn[start : start + size]]
