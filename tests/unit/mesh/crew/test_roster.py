from mesh.crew.records import Change, Item, Progress, Snapshot
from mesh.crew.reports import rows_of
from mesh.crew.roster import Failure, Roster, Workflow
from mesh.crew.stages import Facts, Rules, without_blobs


def roster_of(*recorded, usd=10):
    roster = Roster(Rules(), {"usd": usd}, 8, recorded)
    roster.items = {id: Item(id, id, id, position=n) for n, id in enumerate("abcd")}
    return roster


def facts(roster, id):
    return Facts(roster.items[id], [], {}, agents=["ann"])


def admitted(roster):
    for id in roster.items.keys() - roster.open.keys():
        roster.decide(facts(roster, id), 0)
    return "".join(roster.admitted(0))


def stopped(id, kind, *, is_finished=False, usd=10):
    change = Change(Snapshot(["base"]), "tree") if is_finished else None
    return Progress(
        id, runs=1, revision=facts(roster_of(), id).revision, obstacle="why", obstacle_kind=kind,
        budget={"usd": usd}, change=change, needs_work=not is_finished,
    )  # fmt: skip


def test_an_item_that_another_host_has_started_is_not_started_again():
    roster = roster_of()
    assert admitted(roster) == "abcd"
    roster.take(Progress("b", runs=1, workflow="task"))
    assert "".join(roster.admitted(0)) == "acd"


def test_an_item_whose_blobs_are_removed_during_a_run_begins_anew():
    roster = roster_of(cancelled := stopped("a", "", is_finished=True))
    roster.take(without_blobs(cancelled))
    roster.take(cancelled)
    assert roster.recorded("a").change is None


def test_a_run_is_stalled_while_all_its_open_items_keep_waiting():
    roster = roster_of(Progress("a", runs=1, workflow="task", pauses=2))
    assert roster.is_stalled
    roster.take(Progress("b", runs=1, workflow="other"))
    assert not roster.is_stalled


def test_no_more_is_paid_for_once_two_items_in_a_row_could_not_land():
    roster = roster_of()
    roster.take(stopped("a", "landing", is_finished=True))
    assert admitted(roster) == "bcd"
    roster.take(stopped("b", "landing", is_finished=True))
    assert (admitted(roster), roster.halted) == ("", "2 items in a row could not be landed")


def test_the_next_run_pays_for_nothing_until_it_has_tried_to_land_those():
    roster = roster_of(stopped("a", "landing", is_finished=True))
    assert admitted(roster)[0] == "a"
    roster.started("a", Workflow(2, "task"))
    assert admitted(roster) == ""
    roster.ended(Progress("a", runs=2, commit="commit"))
    assert admitted(roster) == "bcd"


def test_a_raised_budget_applies_to_an_item_that_began_with_the_old_one():
    roster = roster_of(usd=20)
    roster.take(stopped("a", "budget"))
    assert (admitted(roster), roster.halted) == ("abcd", "")
    roster.started("b", workflow := Workflow(1, "task"))
    roster.failed("b", Failure(workflow, "", is_over_budget=True, can_resume=True, is_earlier=True))
    assert admitted(roster) == "abcd"
    start = roster.start_of("b")
    assert (start.failed, start.progress.runs, start.progress.budget) == (None, 2, {"usd": 20})


def test_a_finished_change_gets_one_try_at_landing_after_the_budget_is_used_up():
    roster = roster_of()
    roster.take(stopped("b", "budget"))
    roster.take(stopped("a", "budget", is_finished=True))
    assert (admitted(roster), roster.start_of("a").is_free) == ("a", True)
    roster.started("a", Workflow(2, "task"))
    progress = stopped("a", "budget", is_finished=True)
    progress.runs = 2
    roster.ended(progress)
    assert admitted(roster) == ""


def test_an_item_is_not_started_for_ever_because_another_host_has_fewer_rounds():
    roster = roster_of()
    for runs in (1, 2):
        progress = stopped("a", "")
        progress.runs, progress.obstacle, progress.stage = runs, "", "needs-person"
        roster.ended(progress)
        assert ("a" in admitted(roster)) == (runs == 1)
        roster.started("a", Workflow(2, "task"))


def test_an_item_that_was_stopped_is_done_with_once_it_is_removed():
    roster = roster_of()
    roster.take(stopped("a", "agents"))
    roster.items = {"a": Item("a", "a", "a", is_removed=True)}
    admitted(roster)

    (row,) = rows_of(roster.items, roster.shown, {})
    assert (row.stage, row.is_settled) == ("cancelled", True)
