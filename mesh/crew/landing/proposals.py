"""Makes the commits that the queue tests, and lands them. This is the queue's use of git.

Invariants:
    crew-once: a request with one text lands at most once, and so does each instruction for it,
        because their trailers are looked for on the tip from which the compare-and-swap moves the
        branch.
    crew-no-placeholder: a change that adds the placeholder of a removed secret never lands, whoever
        has accepted it.
"""

from collections.abc import Collection
from functools import partial
from typing import NamedTuple

from mesh.crew.branches import Unlandable
from mesh.crew.commits import message
from mesh.crew.conflicts import FOLDER
from mesh.crew.errors import Unreachable, is_passing
from mesh.crew.host import Host
from mesh.crew.landing import certificates
from mesh.crew.landing.inspection import with_placeholders
from mesh.crew.landing.queue import Build, Built, Conflict, Land
from mesh.crew.records import (
    Change,
    Item,
    Merging,
    Progress,
    Question,
    Queued,
    Report,
    Snapshot,
    Verdict,
    named,
)
from mesh.crew.stages import NEEDLESS, Facts, distrust, placeholders_in
from mesh.external_programs.changes import listed

ALREADY_THERE = f"the branch already has all of its change, so there is nothing to land. {NEEDLESS}"
UNRESOLVED = (
    f"its change still has the folder {FOLDER}, so a conflict is not resolved: tell an agent what "
    "should stay, with `mesh crew revise`"
)


class Proposal(NamedTuple):
    """An item's request to the queue.

    Attributes:
        change: None for git's own merge, whose `base` is then the commit that it merges. Also None
            if release 0.7 has accepted an item without a change, whose `base` and `tree` are "".
        paths: The paths that the change touches.
    """

    item: Item
    progress: Progress
    queued: Queued
    change: Change | None
    base: str
    tree: str
    paths: Collection[str]


def stopped_by(error: Exception) -> Verdict:
    """Return the verdict for a change that has met an error."""
    if is_passing(error):
        return Verdict("held", str(error))
    return Verdict("unlandable" if isinstance(error, Unlandable) else "obstacle", str(error))


class Proposer:
    """Turns proposals into commits. Its methods raise `MeshError` for what concerns one of them."""

    def __init__(self, host: Host) -> None:
        self._host, self._repository, self._branch = host, host.repository, host.branch
        self._merges: dict[tuple[str, ...], str] = {}

    def read(self, progress: Progress, queued: Queued) -> Proposal:
        """Rebuild the change with which an item has entered the queue."""
        host, item = self._host, self._host.read_facts(progress.id).item
        merged: Collection[str] = ()
        if item.merge is not None:
            host.obtain([commit := item.merge.commit])
            tip = self._branch.bases(item)[0]
            merged = self._repository.changes(tip, self._repository.joined([commit, tip]))
            if progress.change is None:
                return Proposal(item, progress, queued, None, commit, "", merged)
        if progress.change is None or not progress.tree:  # Its blobs may be gone.
            return Proposal(item, progress, queued, None, "", "", ())
        snapshot = progress.change.snapshot
        host.obtain(snapshot.bases)
        base, tree = self._repository.tree_of(snapshot, host.board.client.blobs.get)
        if snapshot.is_merge is True:
            merged = self._repository.changes(snapshot.bases[-1], base)
        paths = {*merged, *self._repository.changes(base, tree)}
        return Proposal(item, progress, queued, progress.change, base, tree, paths)

    def is_outdated(self, proposal: Proposal) -> bool:
        """Return whether its item has landed, or has been revised, reverted or removed."""
        return self._host.read_facts(proposal.item.id).withdraws(proposal.progress)

    def tip(self, item: Item) -> tuple[str, tuple[str, ...]]:
        """Return the commit on which an item would land now, and the tips of which that is made."""
        repository, bases = self._repository, tuple(self._branch.bases(item))
        if len(bases) > 1 and (item.id, *bases) not in self._merges:
            tree = repository.resolve(repository.joined(bases), "tree")
            text = f"Merge what {item.id} builds on\n"
            self._merges[item.id, *bases] = repository.commit(tree, bases, text)
        return self._merges.get((item.id, *bases), bases[0]), bases

    def build(self, proposal: Proposal, build: Build) -> Built | Conflict | Verdict:
        """Put a change on a commit, or return the verdict with which it has to leave."""
        repository, facts = self._repository, self._host.read_facts(proposal.item.id)
        change = proposal.change
        if facts.withdraws(proposal.progress):
            return Verdict("outdated")
        if change is None and facts.item.merge is not None:
            return self._own_merge(proposal, facts, facts.item.merge, build)
        if change is None:
            tree = repository.resolve(build.parent, "tree")
            return self._commit(proposal, facts, build.parent, tree)
        if paths := with_placeholders(repository, proposal.base, proposal.tree):
            return Verdict("obstacle", placeholders_in(paths), paths=named(paths))
        if not facts.accepts(proposal.tree) and (why := distrust(change, self._host.rules)):
            # It may come from another host or an earlier run, which has trusted more machines.
            return Verdict("obstacle", why)
        if "A" in repository.changes(proposal.base, proposal.tree, [FOLDER]).values():
            return Verdict("obstacle", UNRESOLVED)
        if proposal.queued.goal == "old-tests":
            return Built(repository.stand_in(proposal.tree, [proposal.base], "The change to check"))
        return self._put_on(proposal, facts, change.snapshot, build)

    def land(self, proposal: Proposal, land: Land) -> Verdict | None:
        """Move the branch. None means that somebody else has moved it first."""
        host, id = self._host, proposal.item.id
        if (status := host.board.client.board.status()).state != "current":
            # The change may have been withdrawn at another host.
            raise Unreachable(f"this host lands nothing while {status}")
        tip, bases = self.tip(proposal.item)
        if self.is_outdated(proposal) or host.board.recorded(id).queued != proposal.queued:
            return Verdict("outdated")
        if why := host.overruled() or self._branch.checked_out(id):
            return Verdict("held", why)
        has_landed = tip == land.parent and self._branch.move(id, bases, land.commit)
        return Verdict("landed") if has_landed else None

    def _put_on(
        self, proposal: Proposal, facts: Facts, snapshot: Snapshot, build: Build
    ) -> Built | Conflict | Verdict:
        repository, parent = self._repository, build.parent
        taken, own = snapshot.sides(facts.item.id)
        carried = partial(repository.carry, taken, own, proposal.tree)
        if (merged := carried(parent)).conflicts:
            on_tip = merged if parent == build.tip else carried(build.tip)
            paths = dict.fromkeys([*on_tip.conflicts, *merged.conflicts])
            return Conflict([*paths], bool(on_tip.conflicts))
        if taken and facts.item.merge is None and repository.contains([parent], [taken]):
            taken = ""
        if not taken and facts.accepts(proposal.tree) and self._has_tree(parent, merged.tree):
            if self._has_tree(build.tip, carried(build.tip).tree):
                return Verdict("obstacle", ALREADY_THERE)
            return Conflict([*proposal.paths], False)  # A change ahead of it does the same.
        if refusal := self._refusal(proposal, facts, taken, parent, merged.tree):
            return refusal
        if not taken:
            return self._commit(proposal, facts, parent, merged.tree)
        parents, plain = [parent, taken], repository.join([taken, parent])[1]
        if facts.item.merge is None and not plain.conflicts and plain.tree != merged.tree:
            # A rebase leaves merges out, so the item's own work is a commit on top.
            text = f"Merge {taken[:10]} of the base for {facts.item.id}\n"
            parents = [repository.commit(plain.tree, parents, text)]
        return Built(repository.commit(merged.tree, parents, self._message(facts, proposal)))

    def _commit(self, proposal: Proposal, facts: Facts, parent: str, tree: str) -> Built:
        text = self._message(facts, proposal)
        earlier = self._tested_before(proposal.progress, parent, tree, text)
        return earlier or Built(self._repository.commit(tree, [parent], text))

    def _has_tree(self, commit: str, tree: str) -> bool:
        return self._repository.resolve(commit, "tree") == tree

    def _own_merge(
        self, proposal: Proposal, facts: Facts, merge: Merging, build: Build
    ) -> Built | Conflict:
        """Merge the base as git does. No check applies, because the team has made those commits."""
        repository, parent, commit = self._repository, build.parent, merge.commit
        # A remote's crew is known by its first commit, which a fast-forward must not replace.
        is_ahead = repository.contains([commit], [parent]) and (
            repository.root(commit) == repository.root(parent)
        )
        if is_ahead or proposal.queued.goal == "old-tests":
            return Built(commit)
        merged = repository.join([commit, parent])[1]
        is_waived = facts.accepts("") and proposal.progress.conflicts > 0
        if merged.conflicts and not (
            is_waived and not repository.with_markers(parent, merged.tree)
        ):
            on_tip = repository.join([commit, build.tip])[1].conflicts
            return Conflict([*dict.fromkeys([*on_tip, *merged.conflicts])], bool(on_tip))
        text = self._message(facts, proposal)
        return Built(repository.commit(merged.tree, [parent, commit], text))

    def _message(self, facts: Facts, proposal: Proposal) -> str:
        item, orders = facts.item, facts.named_by_commit(proposal.progress)
        settings, report = self._host.settings, proposal.progress.report or Report("exited")
        trailers = [self._repository.sign_off()] if settings.sign_off else []
        if (change := proposal.change) is None:
            return message(settings.backlog, item, "", "", "", trailers, orders)
        said = change.agent, change.summary, report.subject
        return message(settings.backlog, item, *said, [*trailers, *report.trailers], orders)

    def _refusal(
        self, proposal: Proposal, facts: Facts, taken: str, parent: str, tree: str
    ) -> Verdict | None:
        """Return why a change needs a person or a vote, unless a person has accepted it."""
        host, progress, lands = self._host, proposal.progress, proposal.queued.goal == "land"
        assert proposal.change is not None, "an item without a change is accepted"
        if facts.accepts(proposal.tree):
            return None
        if taken and facts.item.merge is None and not self._may_merge(taken):
            return Verdict(
                "obstacle",
                f"it merges {taken[:10]}, but the base was rewritten or is gone, and a merge would "
                "keep what that has dropped",
            )
        if paths := self._protected(taken, parent, tree):
            return Verdict("obstacle", f"it changes protected files: {listed(paths)}")
        if lands and host.settings.reviewers and not progress.verdict:
            return Verdict("unapproved", "it has not been reviewed")
        if lands and host.settings.vote:
            if progress.certificate is None:
                return Verdict("unapproved", "it has no certificate")
            proved = host.verify(host.board.client.blobs.get(progress.certificate))
            asked = progress.id, progress.revision, proposal.base, proposal.tree
            question = Question(*asked, proposal.change.snapshot)
            if objection := certificates.objection(proved, host.names, question):
                return Verdict("unapproved", objection)
        return None

    def _may_merge(self, commit: str) -> bool:
        """Return whether the base still has a commit, and the one that the crew has last merged."""
        base, followed = self._branch.base, self._host.board.followed()
        if base is None:
            return False
        earlier = followed.merged if followed.base == base.rule else ""
        return base.has([*filter(None, [commit, earlier])])

    def _protected(self, taken: str, parent: str, tree: str) -> list[str]:
        """Return the protected files on which an agent has decided, also by keeping one side."""
        repository, globs = self._repository, self._host.settings.protected
        bases = [*filter(None, [taken, parent])]
        paths = [*repository.changes(repository.joined(bases), tree, globs)]
        if kept := repository.left_to_git(bases, tree):
            sides = repository.changes(taken, parent, globs)
            paths += [path for path in kept if path in sides]
        return paths

    def _tested_before(self, progress: Progress, parent: str, tree: str, text: str) -> Built | None:
        """Return the commit of an earlier test, if it is the one that would be made now."""
        repository, tested = self._repository, progress.tested
        if tested is None or not tested.commit:
            return None
        is_same = (
            tested.settings == self._host.settings.tests_digest
            and repository.resolve(tested.commit, "tree") == tree
            and repository.message(tested.commit).strip() == text.strip()
            and repository.git("rev-parse", f"{tested.commit}^@") == parent
        )
        return Built(tested.commit, Verdict("passed", tested=tested)) if is_same else None
