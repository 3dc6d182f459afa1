"""The rules of the local store stay in its folder."""

import ast
from pathlib import PurePosixPath

from tests.support.paths import ROOT
from tests.support.tree import modules, parsed

PACKAGE = "protocols.tasks.local_store"
WIRING = {"Tasks", "TaskLeader", "Phases"}
ENTRANCES = {"ClientSubmissions", "ForwardedSubmissions"}

EXCEPTIONS = {
    "A change goes either to the journal or to rows.": """
        Task.__init__ TaskView.partition ResidentTasks.touch CommitOutbox.touch
        CommitOutbox.record CommitOutbox.record_batch CommitOutbox.record_steps
        Erasure._remove Leaders._disks LedPartitions.check Forks.fork
    """,
    "Only a partition has commits to wait for.": """
        CommitOutbox.ticket CommitOutbox.latest_ticket LedPartitions.confirm Leaders.was_confirmed
        UncommittedSettlements.hold
    """,
    "Only rows are paged, or changed in portions.": """
        Backlog.turns_away LedPartitions.page_in_beside Redrives._page_in Preparation.go_on
        Stopping._left_to_unwind ResidentTasks.postpones ResidentTasks.clear_steps Backlog.divert
    """,
    "Only a partition's tasks go on at another leader.": """
        Attempts._bind Adoption.inherit Attempts._would_know Checks.group Submissions.accept
    """,
    "A partition's copy of a call counts for more than a local one.": """
        LedPartitions.page_in LedPartitions.resident KeyClaims._is_overtaken Surveys.listed
    """,
    "A frozen task is neither here nor in its partition.": """
        ResidentTasks.__init__ ResidentTasks.may_lack LedPartitions.look_for Failover.step_down
    """,
}
"""What still tells local tasks from others, and why. Use `LocalStore` instead of adding to it."""


def outside():
    for name, source in modules("protocols"):
        parts = PurePosixPath(name).parts
        is_feature = (ROOT / "protocols" / parts[1] / "feature.py").exists()
        if is_feature or (parts[1] == "tasks" and parts[2] != "local_store"):
            yield name, parsed(source)


def users_of(*words):
    """Return the functions and fields outside the folder that read or call one of these names."""
    found = set()
    for name, tree in outside():
        for top in tree.body:
            owner, members = (top.name, top.body) if type(top) is ast.ClassDef else (name, [top])
            for member in members:
                if any(word_in(node) in words for node in ast.walk(member)):
                    label = getattr(member, "name", "") or ast.unparse(member).split(":")[0]
                    found.add(f"{owner}.{label}")
    return found


def word_in(node):
    if type(node) is ast.Name and type(node.ctx) is ast.Load:
        return node.id
    return f".{node.attr}" if type(node) is ast.Attribute else ""


def imported_by(tree):
    for node in ast.walk(tree):
        if type(node) is ast.ImportFrom:
            yield from (f"{node.module}.{each.name}" for each in node.names)
        elif type(node) is ast.Import:
            yield from (each.name for each in node.names)


def test_only_the_listed_places_tell_local_tasks_from_others():
    assert users_of("LOCAL", ".LOCAL", ".frozen") == set(" ".join(EXCEPTIONS.values()).split())


def test_only_specs_and_pauses_are_written_to_the_journal_directly():
    assert {user.rpartition(".")[0] for user in users_of(".persist")} == {
        "Catalogue",
        "PauseReplication",
    }


def test_only_the_wiring_and_the_two_entrances_import_the_folder():
    for name, tree in outside():
        classes = {top.name for top in tree.body if type(top) is ast.ClassDef}
        imported = [each for each in imported_by(tree) if each.startswith(PACKAGE)]
        if classes & ENTRANCES:
            imported = [each for each in imported if not each.startswith(f"{PACKAGE}.admission.")]
        assert classes & WIRING or not imported, f"{name} should use `LocalStore` instead"
