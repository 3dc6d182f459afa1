"""Turns an agent's result into `Work`, and believes nothing of it that can be checked.

The result may come from a lent machine. Its patch is applied to git's objects only, and what people
and reviewers then read is the difference that git finds, and not the text that was sent.

A machine also names the commits that its agent has pulled. Only what the crew's base has of those
becomes a second parent, and all that differs from git's own merge is the agent's change.
"""

import contextlib
import re
from collections.abc import Sequence
from typing import Any

import msgspec

from mesh import BlobRef
from mesh.crew.commits import TRAILERS_LIMIT
from mesh.crew.errors import Unreachable
from mesh.crew.host import Host
from mesh.crew.landing.inspection import with_placeholders
from mesh.crew.records import BASE, Change, Report, Returned, Snapshot, clipped, named
from mesh.crew.repository import ID
from mesh.crew.settings import NAME, RETRIES_LIMIT
from mesh.crew.stages import Work, machine_of
from mesh.crew.working.attempts import SUMMARY_BYTES, WORDS_BYTES, Assignment
from mesh.crew.working.prompts import answer_in
from mesh.external_programs.changes import listed, tree_of_change
from mesh.external_programs.git import NoPatch

CONTENTS_LIMIT = 100
"""How many LFS files a change may have. Their references have to fit into the item's progress."""
WARNINGS_LIMIT = 4
PULLED_LIMIT = 100
"""How many pulled commits a result may name. It names only the newest of each line of history."""
_OF_PULLS = re.compile(r"the (change includes|command has pulled) [\d,]+ commits? of a remote")
"""A checkout's warnings of a pull, which are wrong for one that stays a merge."""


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
    pulled = returned.report.pulled if returned.report else []
    if returned.patch is None and start.patch is None and not pulled:
        return work
    contents, was_taken = _contents(returned, start), start.sides(assignment.item)[0]
    taken, own, tree = _rebuilt(host, assignment, returned, contents, pulled)
    if taken != was_taken and host.read_facts(assignment.item).accepts(tree):
        raise NoPatch("it has the files that a person has accepted, but as another merge")
    bases = [*filter(None, [taken, *own])]
    base, marked = repository.joined(bases), repository.unresolved(bases, tree)
    changed = repository.changes(base, tree)
    if not changed and not (taken and not marked and _is_merge_enough(host, assignment, bases)):
        return work
    if taken:
        work = work._replace(warnings=_warnings_of_merge(host, work, bases, tree, pulled))
    tests = repository.changes(base, tree, host.settings.guarded_files)
    # An added test is the least telling, so it is the first to be left out.
    ranked = sorted(
        (f"{it} {path}" for path, it in tests.items()), key=lambda it: (it[0] == "A", it)
    )
    change = Change(
        snapshot_of(host, assignment.item, taken, own, tree, contents), tree, returned.agent,
        machine, summary, task, len(changed), named(ranked), [*work.warnings],
    )  # fmt: skip
    leaks = with_placeholders(repository, base, tree)
    has_edited = returned.patch is not None or taken != was_taken
    return work._replace(change=change, has_edited=has_edited, marked=marked, leaks=leaks)


def _rebuilt(
    host: Host,
    assignment: Assignment,
    returned: Returned,
    contents: list[dict[str, Any]],
    pulled: Sequence[str],
) -> tuple[str, list[str], str]:
    """Return the base's commit that a result merges or "", its other bases, and its tree."""
    repository, read_blob, start = host.repository, host.board.client.blobs.get, assignment.start
    host.obtain(start.bases)
    given, own = start.sides(assignment.item)
    if returned.patch is None and not pulled:
        return given, own, repository.tree_of(start, read_blob)[1]
    if len(pulled) > PULLED_LIMIT or not all(map(ID.fullmatch, [returned.base, *pulled])):
        raise NoPatch("it does not name the ids of the commits that it builds on")
    for blob in filter(None, (returned.patch, *(each["blob"] for each in contents))):
        host.board.note_blob(assignment.item, blob)
    if returned.base != repository.commit_of(start, read_blob):
        if assignment.item == BASE:
            raise NoPatch("it does not start from the merge that its agent was given")
        # It has started from a newer tip, or has pulled.
        host.obtain([returned.base])
        known = [*filter(None, [*own, host.branch.tip_of(assignment.item)])]
        if _taken(host, known, [returned.base]) == returned.base:
            pulled = [returned.base, *pulled]
        else:
            own = [returned.base]
    taken = _taken(host, own, pulled)
    if assignment.item == BASE and not (taken and repository.contains([taken], [given])):
        taken = given
    change = {"base": returned.base, "patch": returned.patch, "lfs": contents}
    return taken, own, tree_of_change(repository.top, change, read_blob)


def _taken(host: Host, own: Sequence[str], pulled: Sequence[str]) -> str:
    """Return the newest commit of the base that an agent has pulled, and that `own` lack, or ""."""
    repository, base = host.repository, host.branch.base
    if base is None or repository.contains(own, pulled):
        return ""
    host.obtain(pulled)
    pulled = [*filter(repository.resolve, pulled)]
    with contextlib.suppress(Unreachable):  # The crew goes on without news of its base.
        base.has(pulled)
    shared = repository.newest_shared(base.tip, pulled) if base.tip and pulled else ""
    return "" if not shared or repository.contains(own, [shared]) else shared


def _is_merge_enough(host: Host, assignment: Assignment, bases: Sequence[str]) -> bool:
    """Return whether git's own merge can be all that an item asks for. A mere pull is no work."""
    if assignment.item == BASE:
        return bool(host.repository.join(bases)[1].conflicts)
    return bool(host.read_facts(assignment.item).instructions)


def _warnings_of_merge(
    host: Host, work: Work, bases: Sequence[str], tree: str, pulled: Sequence[str]
) -> list[str]:
    """Return an attempt's warnings, with what its diff does not show of its merge."""
    is_whole = host.repository.contains(bases, pulled)
    warnings = [it for it in work.warnings if not (is_whole and _OF_PULLS.match(it))]
    warnings.append(f"it merges {bases[0][:10]} of the base, and its diff is against git's merge")
    if kept := host.repository.left_to_git(bases, tree):
        warnings.append(clipped(f"it keeps git's choice in the conflict in {listed(kept)}", 400))
    return warnings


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
    host: Host, item: str, taken: str, own: Sequence[str], tree: str, contents: list[Any]
) -> Snapshot:
    """Store a tree as a patch, from which every host can rebuild it.

    The patch applies to the merge of the base's commit `taken`, unless that is "", with `own`.
    """
    bare = Snapshot([*filter(None, [taken, *own])])
    if taken and item != BASE:
        bare = msgspec.structs.replace(bare, is_merge=True)
    base = host.repository.joined(bare.bases)
    if not (patch := host.repository.patch(base, tree)):
        return bare
    blob = host.board.put_blob(item, f"base-commit: {base}\n\n".encode() + patch)
    host.repository.remember(blob, base, tree)
    return msgspec.structs.replace(bare, patch=blob, contents=contents)


def _contents(returned: Returned, start: Snapshot) -> list[dict[str, Any]]:
    try:
        rows = msgspec.convert([*start.contents, *returned.lfs], list[_Content])
    except msgspec.ValidationError as error:
        raise NoPatch(f"its list of LFS files is not valid: {error}") from None
    blobs = {row.oid: row.blob.blob for row in rows if row.blob and ID.fullmatch(row.oid)}
    if len(blobs) > CONTENTS_LIMIT or not all(map(ID.fullmatch, blobs.values())):
        raise NoPatch(f"it has more than {CONTENTS_LIMIT} LFS files, or one that is not valid")
    return [{"oid": oid, "blob": {"blob": blob}} for oid, blob in blobs.items()]
