"""Turns an agent's result into `Work`, and believes nothing of it that can be checked.

The result may come from a lent machine. Its patch is applied to git's objects only, and what people
and reviewers then read is the difference that git finds, and not the text that was sent.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from mesh import BlobRef
from mesh.crew.commits import TRAILERS_LIMIT
from mesh.crew.host import Host
from mesh.crew.landing.inspection import with_placeholders
from mesh.crew.records import BASE, Change, Report, Returned, Snapshot, clipped, named
from mesh.crew.repository import ID
from mesh.crew.settings import NAME, RETRIES_LIMIT
from mesh.crew.stages import Work, machine_of
from mesh.crew.working.attempts import SUMMARY_BYTES, WORDS_BYTES, Assignment
from mesh.crew.working.prompts import answer_in
from mesh.external_programs.changes import tree_of_change
from mesh.external_programs.git import NoPatch

CONTENTS_LIMIT = 100
"""How many LFS files a change may have. Their references have to fit into the item's progress."""
WARNINGS_LIMIT = 4


class _Content(msgspec.Struct):
    oid: str
    blob: BlobRef | None


def read_result(value: Any, receipt: Any) -> tuple[Returned, str]:
    """Return an agent's result, and the machine that its receipt proves, or "" if none does.

    Raises:
        NoPatch: It is not the result of an agent.
    """
    try:
        returned = msgspec.convert(value, Returned)
    except msgspec.ValidationError as error:
        raise NoPatch(f"it is not a result of the crew's agents: {error}") from None
    if not all(NAME.fullmatch(part) for part in returned.agent.split("@", 1)):
        raise NoPatch("its agent has no valid name")
    if receipt == returned.receipt:
        return returned, machine_of(returned.agent)
    return msgspec.structs.replace(returned, agent=f"{returned.agent.partition('@')[0]}@?"), ""


def take_work(
    host: Host, assignment: Assignment, returned: Returned, machine: str, task: str
) -> Work:
    """Return what an attempt has come to, with the item's whole change after it.

    Raises:
        NoPatch: The patch does not apply, or has a path that leaves the files.
        UnknownBase: It starts from a commit that this host does not have.
    """
    repository, start = host.repository, assignment.start
    summary, report = clipped(returned.summary, SUMMARY_BYTES + 100), _report(returned, assignment)
    work = Work(returned.agent, report, summary=summary, warnings=_warnings(returned, task))
    if returned.patch is None and start.patch is None:
        return work
    contents = _contents(returned, start)
    bases, tree = _rebuilt(host, assignment, returned, contents)
    base = repository.joined(bases)
    if not (changed := repository.changes(base, tree)):
        return work
    tests = repository.changes(base, tree, host.settings.guarded_files)
    # An added test is the least telling, so it is the first to be left out.
    ranked = sorted(
        (f"{it} {path}" for path, it in tests.items()), key=lambda it: (it[0] == "A", it)
    )
    change = Change(
        snapshot_of(host, assignment.item, bases, tree, contents), tree, returned.agent, machine,
        summary, task, len(changed), named(ranked), [*work.warnings],
    )  # fmt: skip
    leaks = with_placeholders(repository, base, tree)
    marked = repository.with_markers(bases[-1], tree)  # Their merge may have some itself.
    has_edited = returned.patch is not None
    return work._replace(change=change, has_edited=has_edited, marked=marked, leaks=leaks)


def _rebuilt(
    host: Host, assignment: Assignment, returned: Returned, contents: list[dict[str, Any]]
) -> tuple[list[str], str]:
    """Return the commits that a result builds on, and its tree."""
    repository, read_blob, start = host.repository, host.board.client.blobs.get, assignment.start
    host.obtain(start.bases)
    if returned.patch is None:
        return start.bases, repository.tree_of(start, read_blob)[1]
    if not ID.fullmatch(returned.base):
        raise NoPatch("it does not name the id of its base")
    for blob in (returned.patch, *(each["blob"] for each in contents)):
        host.board.note_blob(assignment.item, blob)
    if returned.base == repository.commit_of(start, read_blob):
        bases = start.bases
    elif assignment.item == BASE:
        raise NoPatch("it does not start from the merge that its agent was given")
    else:  # It has started from a newer tip, or has pulled.
        bases = [returned.base]
        host.obtain(bases)
    change = {"base": returned.base, "patch": returned.patch, "lfs": contents}
    return bases, tree_of_change(repository.top, change, read_blob)


def _report(returned: Returned, assignment: Assignment) -> Report:
    """Return a result's report, as far as an item's progress has room for it."""
    if (report := returned.report) is None:
        answer = answer_in(returned.summary if assignment.draft else "")
        report = Report(answer.ending or "exited", answer.words)
    return Report(
        report.ending, clipped(report.words, WORDS_BYTES + 100), clipped(report.subject, 300),
        [clipped(each, 300) for each in report.trailers[:TRAILERS_LIMIT]], named(report.denied),
        named(report.dropped), min(report.retries, RETRIES_LIMIT),
    )  # fmt: skip


def _warnings(returned: Returned, task: str) -> list[str]:
    """Return a result's warnings, as far as an item's progress has room for them."""
    warnings = [clipped(each, 400) for each in returned.warnings[:WARNINGS_LIMIT]]
    if len(returned.warnings) > WARNINGS_LIMIT:
        warnings[-1] = f"`mesh logs --task {task}` has further warnings"
    return warnings


def snapshot_of(
    host: Host, item: str, bases: Sequence[str], tree: str, contents: list[Any]
) -> Snapshot:
    """Store a tree as a patch, from which every host can rebuild it."""
    base = host.repository.joined(bases)
    if not (patch := host.repository.patch(base, tree)):
        return Snapshot(list(bases))
    blob = host.board.put_blob(item, f"base-commit: {base}\n\n".encode() + patch)
    host.repository.remember(blob, base, tree)
    return Snapshot(list(bases), blob, contents)


def _contents(returned: Returned, start: Snapshot) -> list[dict[str, Any]]:
    try:
        rows = msgspec.convert([*start.contents, *returned.lfs], list[_Content])
    except msgspec.ValidationError as error:
        raise NoPatch(f"its list of LFS files is not valid: {error}") from None
    blobs = {row.oid: row.blob.blob for row in rows if row.blob and ID.fullmatch(row.oid)}
    if len(blobs) > CONTENTS_LIMIT or not all(map(ID.fullmatch, blobs.values())):
        raise NoPatch(f"it has more than {CONTENTS_LIMIT} LFS files, or one that is not valid")
    return [{"oid": oid, "blob": {"blob": blob}} for oid, blob in blobs.items()]
