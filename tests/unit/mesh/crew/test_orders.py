"""An order names what its person has seen, and applies to nothing else."""

import contextlib
import dataclasses

import pytest
from msgspec.structs import replace

from mesh.cli.crew import items, machine
from mesh.cli.crew.shown import Shown
from mesh.crew import orders, stages
from mesh.crew.board import ITEMS, PROGRESS, CrewBoard
from mesh.crew.errors import CrewError
from mesh.crew.records import Change, Item, Names, Order, Progress, Report, Snapshot
from mesh.crew.reports import item_report
from mesh.crew.stages import Facts, Rules, Work
from mesh.crew.working.prompts import work_prompt
from mesh.testing import LocalMesh

ITEM = Item("a", "A", "Its text.")
LOG, DROP = "May I add a log file?", "May I drop the customers table?"


class Desk:
    """One item with its people. An order reaches the run only when it is delivered."""

    def __init__(self):
        self.progress, self.facts, self.attempts = Progress("a", 1), Facts(ITEM, [], {}), 0
        self.know()

    @property
    def records(self):
        return orders.Records(self.facts.item, replace(self.progress), [*self.facts.orders])

    def know(self, **facts):
        self.facts = dataclasses.replace(self.facts, **facts)
        decision = stages.decide(self.progress, self.facts, Rules())
        stages.show(self.progress, decision, 0)
        return decision

    def deliver(self, *given):
        return self.know(orders=[*self.facts.orders, *given])

    def work(self, ending, words="", tree="tree", leaks=()):
        self.attempts += 1
        stages.attempted(self.progress, f"task-{self.attempts}")
        change = Change(Snapshot(["base"]), tree) if tree else None
        work = Work("ann", Report(ending, words), change, bool(tree), leaks=leaks)
        stages.worked(self.progress, work)
        return self.know()

    def revise(self, note, by="bob", now=1.0):
        return orders.revise(self.records, self.records.seen, note, by, now)

    def accept(self, by="ada", now=1.0):
        return orders.accept(self.records, self.records.seen, by, now)

    def land(self, commit):
        served = {*self.facts.served, *self.facts.named_by_commit(self.progress)}
        return self.know(commits={self.facts.item.text_digest: commit}, served=served)


@pytest.fixture
def desk():
    (made := Desk()).work("blocked", LOG)
    return made


CHANGES = {
    "bob has revised it with": lambda desk: desk.deliver(desk.revise("Do not land this.")),
    "ada has accepted it": lambda desk: desk.deliver(desk.accept()),
    f'now asks "{DROP}"': lambda desk: desk.work("blocked", DROP),
    f'now asks "{LOG}"': lambda desk: desk.work("blocked", LOG),
    "another change": lambda desk: desk.work("blocked", LOG, "other"),
    "text has been edited": lambda desk: desk.know(item=replace(ITEM, text="New.")),
    "it has landed": lambda desk: desk.land("commit"),
}


@pytest.mark.parametrize("said", CHANGES)
def test_both_kinds_of_order_are_refused_once_anything_that_was_seen_has_changed(desk, said):
    seen = desk.records.seen
    CHANGES[said](desk)
    with pytest.raises(orders.Outdated, match=said.replace("?", r"\?")):
        orders.revise(desk.records, seen, "Yes.", "me", 2.0)
    with pytest.raises(orders.Outdated):
        orders.accept(desk.records, seen, "me", 2.0)


@pytest.mark.parametrize("question", [DROP, LOG])
def test_an_answer_that_arrives_late_leaves_the_next_question_open(desk, question):
    late = desk.revise("Yes.", "ada")
    assert desk.deliver(desk.revise("No.")).action == "work"
    desk.work("blocked", question)

    assert desk.deliver(late).note.endswith(question)
    assert desk.deliver(desk.revise("Never.")).action == "work"
    assert [it.question for it in desk.facts.instructions] == [LOG, LOG, question]


def test_an_instruction_from_before_a_question_does_not_answer_it():
    desk = Desk()
    desk.facts = dataclasses.replace(desk.facts, orders=[desk.revise("Go ahead.")])
    assert desk.work("blocked", DROP).stage == "needs-person"
    assert desk.know(item=replace(ITEM, text="Keep the table.")).action == "work"


@pytest.mark.parametrize("now", [0.0, 1.0, 2.0])
def test_an_acceptance_does_not_overrule_an_instruction_that_it_has_crossed(desk, now):
    assert desk.deliver(desk.revise("Do not land this."), desk.accept(now=now)).action == "work"
    assert not desk.facts.accepts("tree")


def test_an_acceptance_that_arrives_late_does_not_overrule_a_revert(desk):
    late = desk.accept("bob")
    desk.deliver(desk.accept())
    desk.land("commit")
    desk.know(commits={}, reverted=("commit", "revert"))

    assert "has reverted" in desk.deliver(late).note
    assert desk.deliver(desk.accept()).action == "land"


def test_a_queued_change_is_withdrawn_when_the_commit_that_it_adds_to_is_reverted(desk):
    desk.land("commit")
    desk.deliver(desk.revise("Sort it."))
    desk.work("done", tree="sorted")
    assert not desk.facts.withdraws(desk.progress)
    reverted = dataclasses.replace(desk.facts, commits={}, reverted=("commit", "revert"))
    assert reverted.withdraws(desk.progress)


def test_an_accepted_commit_names_only_the_instructions_that_were_carried_out(desk):
    desk.deliver(done := desk.revise("Sort it."))
    desk.work("done")
    desk.deliver(undone := desk.revise("Translate it."))
    desk.work("blocked", "Into what?")
    assert desk.deliver(accepted := desk.accept()).action == "land"

    assert desk.facts.named_by_commit(desk.progress) == [done.id, accepted.id]
    assert desk.land("commit").stage == "landed"
    assert [desk.progress.lacks(it) for it in (done, undone)] == [False, True]


def test_an_item_without_a_change_cannot_be_accepted():
    (desk := Desk()).work("blocked", LOG, tree="")
    with pytest.raises(CrewError, match=r"has no change.*tick it, close its issue or remove it"):
        desk.accept()


@pytest.mark.parametrize(
    ("work", "why"),
    [({"tree": ""}, "a has no change"), ({"leaks": ["README"]}, "a removed secret in README")],
)
def test_an_item_that_cannot_be_accepted_is_shown_with_the_reason(
    work, why, tmp_path, monkeypatch, capsys
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (desk := Desk()).work("blocked", LOG, **work)
    with LocalMesh(peers=1, agents=[]) as mesh:
        board = CrewBoard(mesh.client, Names("crew"))
        board.put(ITEMS, [ITEM])
        board.put(PROGRESS, [desk.progress])
        crews = machine.Crews({"backlog": board}, None)
        monkeypatch.setattr(machine, "opened_crews", lambda _: contextlib.nullcontext(crews))
        monkeypatch.setattr(machine, "explained", contextlib.nullcontext)  # It mutes a logger.
        items.show("a")
        choices = capsys.readouterr().out.partition("Next:")[2]
        assert (why in choices, "--accept" in choices) == (True, False)
        assert why in item_report(board, "a")["against_accepting"]


def test_accepting_an_edit_of_a_landed_item_settles_it_without_a_commit(desk):
    desk.land("commit")
    assert desk.know(item=replace(ITEM, text="Its text!")).stage == "needs-person"
    assert desk.deliver(desk.accept())[:2] == ("rest", "landed")
    assert not desk.facts.accepts("")

    assert desk.deliver(desk.revise("More.")).action == "work"
    assert desk.progress.earlier_commits == ["commit"]


def test_orders_of_release_0_7_count_by_their_time_and_may_accept_no_change():
    (desk := Desk()).work("blocked", LOG, tree="")
    answer = Order(ITEM.text_digest, "bob", "Yes.", "", 1.0, LOG, "", "0a")
    assert desk.deliver(answer).action == "work"
    assert desk.deliver(Order(ITEM.text_digest, "ada", time=2.0)).action == "land"
    assert desk.facts.named_by_commit(desk.progress) == ["0a"]


def test_a_block_of_code_reaches_the_agent_with_its_indentation(desk):
    block = "    if tea:\n        pour()"
    order = desk.revise(f" \n{block}\n\n")
    empty = dict.fromkeys(("instructions", "tests", "predecessors", "evidence", "conflicts"), "")
    assert order.note == block
    assert f"\n{block}\n" in work_prompt(ITEM, [order], is_continued=False, **empty)


def test_the_command_line_names_its_last_look_once_and_then_the_orders_that_it_knows(
    desk, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    shown = Shown(Names("crew"), "a", "me")

    def answer():
        order = orders.revise(desk.records, shown.seen(desk.records), "Yes.", "me", 1.0)
        shown.remember_order(order)
        desk.deliver(order)
        desk.work("blocked", DROP)

    answer()
    desk.deliver(desk.revise("No."))
    with pytest.raises(orders.Outdated, match="bob has revised"):
        answer()
    shown.remember(desk.records.seen)
    desk.work("blocked", DROP)
    with pytest.raises(orders.Outdated, match="now asks"):
        answer()
    shown.remember(desk.records.seen)
    answer()
    answer()
    assert [it.by for it in desk.facts.orders] == ["me", "bob", "me", "me"]
