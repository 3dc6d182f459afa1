from dataclasses import replace

import msgspec
import pytest

from mesh import BlobRef
from mesh.crew import stages
from mesh.crew.orders import reason_not_to_accept
from mesh.crew.records import (
    BASE,
    Change,
    Checked,
    Item,
    Merging,
    Order,
    Progress,
    Report,
    Review,
    Snapshot,
    Verdict,
)
from mesh.crew.records import Tested as Ran
from mesh.crew.stages import Facts, Rules, Work, machine_of

ITEM = Item("a", "A", "Its text.")


class Story:
    """One item, whose actions come to whatever a test says."""

    def __init__(self, agents=("ann", "bob"), **rules):
        self.progress, self.rules = Progress("a"), Rules(**rules)
        self.facts = Facts(ITEM, [], {}, agents=agents)
        self.found, self.trees = Checked(""), 0
        self.next()

    def next(self):
        decision = stages.decide(self.progress, self.facts, self.rules)
        if decision.action != "check":
            return decision
        stages.checked(self.progress, self.found)
        return self.next()

    def work(self, agent, ending="done", words="", *, edits=True, retries=0, **more):
        self.trees += edits
        tree = f"tree-{self.trees}"
        change = Change(Snapshot(["base"]), tree, agent, machine_of(agent)) if self.trees else None
        report = Report(ending, words, retries=retries, dropped=more.pop("dropped", []))
        stages.worked(self.progress, Work(agent, report, change, edits, **more))
        return self.next()

    def verdict(self, kind, note="", tested=None):
        stages.judged(self.progress, self.next().action, Verdict(kind, note, tested, "the output"))
        return self.next()

    def fail(self):
        return self.verdict("failed", "failed")

    def review(self, *answers, **more):
        reviews = [Review(f"r{n}", self.progress.tree, it, "why") for n, it in enumerate(answers)]
        stages.reviewed(self.progress, reviews, **more)
        return self.next()

    def give(self, *, at=None, **what):
        """Add an order that no run has seen yet, by default at the end of the log."""
        orders = [*self.facts.orders]
        order = Order(self.facts.item.text_digest, "me", time=1.0 + len(orders), **what)
        orders.insert(len(orders) if at is None else at, order)
        self.facts = replace(self.facts, orders=orders)

    def order(self, **what):
        self.give(**what)
        return self.next()

    def know(self, **facts):
        self.facts = replace(self.facts, **facts)
        return self.next()


def test_after_its_second_setback_an_agent_leaves_the_item_to_another():
    story = Story()
    story.work("ann")
    assert story.fail().avoided == []
    story.work("ann")
    assert story.fail().avoided == ["ann"]
    story.work("bob")
    assert story.fail().stage == "needs-person"


def test_the_only_agent_gets_every_round():
    story = Story(agents=["ann"], rounds=5)
    for _ in range(4):
        story.work("ann")
        assert story.fail()[::3] == ("work", [])


def test_only_every_third_conflict_is_a_setback():
    story = Story()
    for _ in range(7):
        story.work("ann")
        story.verdict("conflict", "It conflicts.")
    assert len(story.progress.setbacks) == 2
    for agent in ("ann", "bob"):
        story.work(agent, "exited", edits=False)
    assert story.next().note.endswith("since it went back: It conflicts.")


@pytest.mark.parametrize("ending", ["done", "exited"])
def test_an_item_that_no_agent_changes_waits_until_a_new_agent_comes(ending):
    story = Story()
    assert story.work("ann", ending, edits=False).avoided == ["ann"]
    assert story.work("bob", ending, edits=False, summary="Why?").stage == "needs-person"
    assert story.progress.warnings == ["bob said: Why?"]
    assert story.know(agents=["ann", "bob", "cy"]).action == "work"


@pytest.mark.parametrize("ending", ["partial", "timeout", "reservation", "refused"])
def test_unfinished_work_is_continued_and_uses_a_round(ending):
    story = Story(rounds=2)
    assert story.work("ann", ending, "the rest").action == "work"
    assert story.work("ann", ending, "the rest").stage == "needs-person"
    assert story.order(note="Go on.").action == "work"
    assert story.progress.tree == "tree-2"
    assert story.progress.scales == ({"ann": 4} if ending == "reservation" else {})
    assert story.work("bob", edits=False).action == "land"


def test_an_exit_without_a_word_or_an_edit_finishes_no_change_that_was_said_to_be_partial():
    story = Story()
    story.work("ann", "partial", "the refunds")
    assert "the refunds" in story.progress.evidence
    assert story.work("bob", "exited", edits=False).action == "work"
    story.work("ann", "timeout")
    assert story.work("ann", "exited", edits=False).action == "land"


def test_a_failed_attempt_keeps_its_work_and_uses_a_retry_instead_of_a_round():
    story = Story(rounds=1)
    assert story.work("ann", "failed", "it crashed", retries=1).action == "work"
    assert "it crashed" in story.work("ann", "failed", "it crashed", retries=1).note
    assert (story.progress.tree, story.progress.obstacle_kind) == ("tree-2", "agents")
    assert story.progress.shares["ann"].failed == 2


def test_a_blocked_agent_waits_for_an_answer_which_no_further_run_replaces():
    story = Story()
    assert "CSV or not?" in story.work("ann", "blocked", "CSV or not?").note
    stages.clear_obstacle(story.progress)
    assert story.next().stage == "needs-person"
    assert story.know(item=Item("a", "A", "Use CSV.")).action == "work"
    assert "CSV or not?" in story.progress.evidence


def test_an_agent_that_does_not_say_how_it_has_ended_is_asked_once_more_without_a_round():
    story = Story(rounds=1)
    assert story.work("ann", "unsaid").action == "work"
    assert "I wonder" in story.work("ann", "unsaid", "I wonder", edits=False).note
    story.order(note="Say it.")
    assert story.work("ann", "unsaid", edits=False).action == "work"
    assert story.work("ann", edits=False).action == "land"


def test_a_secret_is_a_setback_and_a_file_that_was_too_large_needs_a_person():
    story = Story()
    assert story.work("ann", leaks=[".env.bak"], dropped=["core"]).action == "work"
    assert "secret into .env.bak" in story.progress.setbacks[0].reason
    assert story.work("ann").note.endswith("too large to store: core")


def test_a_change_cannot_be_accepted_while_it_has_a_placeholder():
    story = Story()

    def refusal(decision):
        stages.show(story.progress, decision, 0.0)
        assert decision.stage == "needs-person"
        return reason_not_to_accept(story.progress)

    assert "secret in README" in refusal(story.work("ann", "blocked", "Why?", leaks=["README"]))
    story.order(note="Leave it out.")
    assert refusal(story.work("ann", "blocked", "Like this?")) == ""

    # Only the queue finds one in a change that release 0.7 has recorded.
    assert story.order(tree=story.progress.tree).action == "land"
    stages.judged(story.progress, "land", Verdict("obstacle", "a placeholder", paths=["old"]))
    assert "secret in old" in refusal(story.next())


@pytest.mark.parametrize(
    ("rules", "action"),
    [({}, "rest"), ({"has_judge": True}, "review"), ({"has_review": True}, "review")],
)
def test_a_change_that_passes_only_its_own_tests_needs_a_decision(rules, action):
    story = Story(**rules)
    story.found = Checked("", old_tests="due")
    assert story.work("ann").action == "old-tests"
    assert story.verdict("failed").action == "test"
    assert story.progress.setbacks == []
    assert story.fail().action == "work"
    story.work("ann")
    story.verdict("failed")
    assert story.verdict("passed", tested=Ran("commit", "")).action == action
    assert (story.review(True) if rules else story.order(tree="tree-2")).action == "land"


def test_a_change_that_passes_the_branchs_own_tests_goes_on():
    story = Story(has_judge=True)
    story.found = Checked("", old_tests="due")
    story.work("ann")
    assert story.verdict("passed").action == "land"


def test_a_concern_comes_before_the_review_and_is_checked_again_under_other_settings():
    story = Story(has_review=True)
    story.found = Checked("", ["it is protected"])
    assert story.work("ann").note == "it is protected"
    story.rules, story.found = replace(story.rules, checks="new"), Checked("new")
    assert story.next().action == "review"


def test_one_rejection_counts_and_a_doubt_waits_until_the_next_run():
    story = Story(has_review=True)
    assert story.work("ann").action == "review"
    assert story.review(True, True, False).action == "work"
    story.work("ann")
    stages.voted(story.progress, [], BlobRef("0" * 64), "too few")
    assert "too few" in story.next().note
    stages.clear_obstacle(story.progress)
    assert story.next().action == "review"
    assert story.order(tree=story.progress.tree).action == "land"


def test_a_review_is_not_paid_for_again_because_another_has_failed():
    story = Story(has_review=True)
    story.work("r2")
    assert story.review(True, is_whole=False).action == "review"
    assert stages.reviewers_for(story.progress, ["r0", "r1", "r2"], []) == ["r1"]
    story.work("r2")
    assert stages.reviewers_for(story.progress, ["r0", "r1", "r2"], []) == ["r0", "r1"]
    assert stages.reviewers_for(story.progress, [], ["r2", "r1", "r0"]) == ["r1"]


def test_a_vote_does_not_wait_for_its_electors_for_ever():
    story = Story(has_review=True)
    story.work("ann")
    assert stages.awaits_voters(story.progress, 1, 3, is_overdue=False)
    assert story.next().action == "review"
    assert stages.awaits_voters(story.progress, 1, 3, is_overdue=True)
    assert story.next().stage == "needs-person"


def test_an_acceptance_of_an_earlier_tree_waives_nothing():
    story = Story(has_review=True)
    story.work("ann")
    shown = story.progress.tree
    story.work("ann")
    assert story.order(tree=shown).action == "review"


@pytest.mark.parametrize("at", [0, None])
def test_the_latest_order_wins_wherever_the_log_has_put_it(at):
    story = Story()
    story.work("ann", "blocked")
    story.give(tree="tree-1")
    assert story.order(note="No.", at=at).action == "work"
    assert story.order(tree="tree-1", at=at).action == "land"
    assert story.fail().action == "work"


def test_a_revised_item_keeps_its_change_and_gets_its_rounds_again():
    story = Story(rounds=1)
    story.work("ann")
    assert story.fail().stage == "needs-person"
    assert story.order(note="Try this.").action == "work"
    assert (story.progress.tree, story.progress.setbacks) == ("tree-1", [])
    assert "the output" in story.progress.evidence


def test_unseen_code_is_continued_only_on_its_own_machine_or_dropped():
    story = Story(agents=["ann", "codex@bob"])
    story.found = Checked("", old_tests="due")
    assert story.work("codex@bob").stage == "needs-person"
    assert story.order(note="Shorter.").machine == "bob"
    assert (story.know(agents=["ann"]).machine, story.progress.change) == ("", None)
    assert Story(trusted=["bob"]).work("codex@bob").action == "land"


def test_a_landing_that_was_never_recorded_is_still_published():
    story = Story(has_publish=True)
    story.work("ann")
    assert story.know(commits={ITEM.text_digest: "commit"}).action == "publish"
    story.progress = Progress("a")
    assert story.next()[:2] == ("rest", "landed")


def test_a_reverted_item_waits_although_it_was_accepted_and_its_landing_was_never_recorded():
    story = Story()
    story.work("ann", "blocked")
    story.order(tree="tree-1")
    assert "has reverted" in story.know(reverted=("commit", "revert")).note
    assert story.order(tree="tree-1").action == "land"


def test_an_item_from_before_the_branch_is_done_again_once():
    story = Story()
    assert story.know(commits={ITEM.text_digest: "old"}).stage == "landed"
    assert story.order(note="Again.", redoes="old").action == "work"
    story.work("ann")
    assert story.know(commits={ITEM.text_digest: "new"}).stage == "landed"


@pytest.mark.parametrize("stored", [{"verdict": "approved"}, {"accepted": "tree", "orders": 1}])
def test_a_change_that_release_0_6_has_stored_keeps_its_approvals(stored):
    story = Story(has_review=True)
    change = {"snapshot": {"bases": ["base"]}, "tree": "tree"}
    stored = {"id": "a", "revision": story.facts.revision, "needs_work": False, **stored}
    story.progress = msgspec.convert(stored | {"change": change}, Progress)
    story.found = Checked("", old_tests="due")
    orders = [Order(ITEM.text_digest, "me", tree="tree")] * ("orders" in stored)
    assert story.know(orders=orders).action == "land"


def test_an_instruction_that_a_landed_commit_does_not_name_gets_one_more():
    story = Story()
    story.work("ann")
    story.give(note="Sort it.", id="0a")  # It comes while the branch moves.

    assert story.know(commits={ITEM.text_digest: "first"}).action == "work"
    assert story.work("ann").action == "land"
    assert story.know(commits={ITEM.text_digest: "second"}, served={"0a"}).stage == "landed"
    assert story.order(note="Sort it.", id="0b").action == "work"
    assert ([it.id for it in story.facts.instructions], story.progress.change) == (["0b"], None)
    assert stages.LANDED in story.facts.task.context


def test_a_merge_costs_no_round_and_no_agent_until_its_base_has_passed_alone():
    story = Story(rounds=1, has_review=True)
    merge = Item(BASE, "Merge main", "Merge b.", merge=Merging("main", "b"))

    assert story.know(item=merge).action == "land"
    assert story.fail().action == "old-tests"
    assert "the base fails its own tests" in story.fail().note
    moved = Item(BASE, "Merge main", "Merge c.", merge=Merging("main", "c"))
    assert story.know(item=moved).action == "land"
    assert story.fail().action == "old-tests"
    assert story.verdict("passed").action == "work"
    assert story.work("ann").action == "review"
