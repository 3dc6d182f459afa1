"""Making a commit, and the last look before it lands, in a real repository."""

from types import SimpleNamespace

import pytest

from mesh.crew.branches import open_branch
from mesh.crew.errors import Unreachable
from mesh.crew.host import Host
from mesh.crew.landing.proposals import ALREADY_THERE, Proposal, Proposer
from mesh.crew.landing.queue import Build, Conflict, Land
from mesh.crew.records import Change, Item, Order, Progress, Queued, Snapshot, Verdict
from mesh.crew.repository import Repository
from mesh.crew.settings import Settings
from mesh.crew.stages import Facts
from mesh.external_programs.changes import MARK
from mesh.local.requests.board_requests import BoardStatus


@pytest.mark.parametrize("state", ["stale", "catching-up"])
def test_a_host_that_may_have_missed_a_withdrawal_lands_nothing(shop, state):
    item, queued = Item("a", "A", "Make tea."), Queued("ticket", "land", 0)
    progress = Progress("a", revision=Facts(item, [], {}).revision, queued=queued)
    board = SimpleNamespace(
        client=SimpleNamespace(board=SimpleNamespace(status=lambda: BoardStatus(state))),
        header=lambda: None, item=lambda _: item, orders=lambda _: [], recorded=lambda _: progress,
    )  # fmt: skip
    repository, settings = Repository(shop.top), Settings(backlog="backlog", branch="crew")
    (branch := open_branch(repository, settings)).create()
    proposer, tip = Proposer(Host(settings, repository, branch, board, dict)), branch.tip
    proposal = proposer.read(progress, queued)
    land = Land("a", tip, proposer.build(proposal, Build("a", tip, tip)).commit)

    with pytest.raises(Unreachable, match="lands nothing"):
        proposer.land(proposal, land)
    assert shop.git("rev-parse", "crew") == tip

    state = "current"
    assert proposer.land(proposal, land).kind == "landed"
    assert shop.git("rev-parse", "crew") == land.commit


def test_an_accepted_change_that_the_branch_already_has_makes_no_empty_commit(shop):
    item, base = Item("a", "A", "Make tea."), shop.git("rev-parse", "HEAD")
    repository, settings = Repository(shop.top), Settings(backlog="backlog", branch="crew")
    (branch := open_branch(repository, settings)).create()
    same = shop.commit("Make the same tea", {"tea.txt": "tea"})
    tree = shop.git("rev-parse", "HEAD^{tree}")
    accepted = Order(item.text_digest, "me", tree=tree, id="0a", seen=[])
    board = SimpleNamespace(item=lambda _: item, orders=lambda _: [accepted])
    proposer = Proposer(Host(settings, repository, branch, board, dict))
    change, queued = Change(Snapshot([base]), tree), Queued("ticket", "land", 0)
    progress = Progress("a", revision=Facts(item, [], {}).revision, change=change)
    proposal = Proposal(item, progress, queued, change, base, tree, ["tea.txt"])

    assert proposer.build(proposal, Build("a", same, same)) == Verdict("obstacle", ALREADY_THERE)
    behind = Build("a", parent=same, tip=base)
    assert proposer.build(proposal, behind) == Conflict(["tea.txt"], is_with_tip=False)


def test_a_placeholder_does_not_land_although_an_earlier_release_has_accepted_it(shop):
    item, base = Item("a", "A", "Make tea."), shop.git("rev-parse", "HEAD")
    repository, settings = Repository(shop.top), Settings(backlog="backlog", branch="crew")
    (branch := open_branch(repository, settings)).create()
    shop.commit("Say where it runs", {"README": f"Open {MARK}."})
    tree = shop.git("rev-parse", "HEAD^{tree}")
    accepted = Order(item.text_digest, "me", tree=tree)
    board = SimpleNamespace(item=lambda _: item, orders=lambda _: [accepted])
    proposer = Proposer(Host(settings, repository, branch, board, dict))
    change, queued = Change(Snapshot([base]), tree), Queued("ticket", "land", 0)
    progress = Progress("a", revision=Facts(item, [], {}).revision, change=change)
    proposal = Proposal(item, progress, queued, change, base, tree, ["README"])

    verdict = proposer.build(proposal, Build("a", base, base))

    assert (verdict.kind, verdict.paths) == ("obstacle", ["README"])
