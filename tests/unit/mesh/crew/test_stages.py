from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from mesh.crew import stages
from mesh.crew.records import Change, Item, Order, Progress, Review, Snapshot
from mesh.crew.records import Tested as Ran
from mesh.crew.stages import Facts, Rules, machine_of

ITEM = Item("a", "A", "Its text.")


class Story:
    """One item, whose actions come to whatever a test says."""

    def __init__(self, agents=("ann", "bob"), **rules):
        self.progress, self.rules = Progress("a"), Rules(**rules)
        self.facts = Facts(ITEM, [], {}, agents=agents)
        self.trees = 0
        self.next()

    def next(self):
        return stages.decide(self.progress, self.facts, self.rules)

    def work(self, agent):
        self.trees += 1
        change = Change(Snapshot(["base"]), f"tree-{self.trees}", agent, machine_of(agent))
        stages.changed(self.progress, change)
        return self.next()

    def fail(self):
        stages.set_back(self.progress, self.progress.change.agent, "failed", "the output")
        return self.next()

    def passes(self):
        self.progress.tested = Ran("commit", "settings")
        return self.next()

    def review(self, *answers, doubt=""):
        reviews = [Review(f"r{n}", self.progress.tree, it, "why") for n, it in enumerate(answers)]
        stages.reviewed(self.progress, self.progress.change.agent, reviews, doubt)
        return self.next()

    def order(self, **what):
        order = Order(self.facts.item.text_digest, "me", **what)
        self.facts = replace(self.facts, orders=[*self.facts.orders, order])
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
        stages.conflicted(story.progress, "ann", "It conflicts.")
    assert len(story.progress.setbacks) == 2
    for agent in ("ann", "bob"):
        stages.unchanged(story.progress, agent)
    assert story.next().note.endswith("since it went back: It conflicts.")


def test_an_item_that_no_agent_changes_waits_until_a_new_agent_comes():
    story = Story()
    stages.unchanged(story.progress, "ann")
    assert story.next().avoided == ["ann"]
    stages.unchanged(story.progress, "bob")
    assert story.next().stage == "needs-person"
    story.facts = replace(story.facts, agents=["ann", "bob", "cy"])
    assert story.next().action == "work"


def test_one_rejection_counts_and_a_doubt_waits_for_a_person():
    story = Story(has_review=True)
    assert story.work("ann").action == "test"
    assert story.passes().action == "review"
    assert story.review(True, True, False).action == "work"
    story.work("ann")
    story.passes()
    assert story.review(True, doubt="too few").stage == "needs-person"
    assert story.order(tree=story.progress.tree).action == "land"


def test_the_next_run_repeats_a_vote_that_too_few_have_answered():
    story = Story(has_review=True)
    story.work("ann")
    story.passes()
    assert "too few" in story.review(True, doubt="too few").note
    story.progress.obstacle = ""
    assert story.next().action == "review"


def test_an_acceptance_of_an_earlier_tree_waives_nothing():
    story = Story(has_review=True)
    story.work("ann")
    shown = story.progress.tree
    story.work("ann")
    assert story.order(tree=shown).action == "test"


def test_a_revised_item_keeps_its_change_and_gets_its_rounds_again():
    story = Story(rounds=1)
    story.work("ann")
    assert story.fail().stage == "needs-person"
    assert story.order(note="Try this.").action == "work"
    assert (story.progress.tree, story.progress.setbacks) == ("tree-1", [])
    assert "the output" in story.progress.evidence


def test_unseen_code_is_continued_only_on_its_own_machine_or_dropped():
    story = Story(agents=["ann", "codex@bob"])
    assert story.work("codex@bob").stage == "needs-person"
    assert story.order(note="Shorter.").machine == "bob"
    story.facts = replace(story.facts, agents=["ann"])
    assert (story.next().machine, story.progress.change) == ("", None)
    assert Story(trusted=["bob"]).work("codex@bob").action == "land"


def test_a_landing_that_was_never_recorded_is_still_published():
    story = Story(has_publish=True)
    story.work("ann")
    story.facts = replace(story.facts, landed={ITEM.text_digest: "commit"})
    assert story.next().action == "publish"
    story.progress = Progress("a")
    assert story.next()[:2] == ("rest", "landed")


@given(st.lists(st.integers(0, 11), max_size=40), st.booleans())
def test_the_invariants_hold_whatever_agents_and_people_do(choices, has_review):
    agents = ["ann", "bob", "codex@lent"]
    story = Story(agents=agents, has_review=has_review)
    accepted, approved, tainted, failures = set(), set(), set(), 0
    for choice in choices:
        decision, tree = story.next(), story.progress.tree
        is_unseen = tree in tainted and tree not in accepted
        if choice == 11:
            failures = 0
            story.order(note="Again.")
        elif decision.action == "rest":
            accepted.add(tree)
            story.order(tree=tree)
        elif decision.action == "work":
            able = [
                it
                for it in agents
                if it not in decision.avoided and decision.machine in ("", machine_of(it))
            ]
            agent = able[choice % len(able)]
            assert failures < story.rules.rounds
            assert not is_unseen or agent == "codex@lent"
            story.work(agent)
            tainted |= {story.progress.tree} if "@" in agent else set()
        else:
            assert not is_unseen
            assert decision.action != "land" or not has_review or tree in accepted | approved
            if choice % 2:
                failures += 1
                story.fail()
            elif decision.action == "review":
                approved.add(tree)
                story.review(True)
            else:
                story.passes()
