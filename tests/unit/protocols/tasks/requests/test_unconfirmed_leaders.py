"""Work without a caller's key stays out of the log of a leader that has lost its majority."""

import itertools

import pytest

from mesh.client.core import REDRAWS_LIMIT
from mesh.definitions.limits import DRAWN_MARK
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.routes import peer_of
from protocols.signals import RowsChanged
from protocols.tasks import events
from protocols.tasks.ids import hint_for
from protocols.tasks.messages import SubmitBatch
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import Mesh, echo, id_of, raw, skill, spec

MOMENTS_MS = [300, 1000, 1900, 2500, 3000, 3800, 5000]


def drawn(made, name):
    return spec(key=made.drawn_key(name), value=3)


def keep_busy(made, name, **fields):
    for _ in range(10):
        made.run(50 * MILLISECOND_NS)
        made.submit(name, drawn(made, name), **fields)


def submit_as_a_client(made, name):
    """Draw new keys after each `Unavailable`. Return the acknowledgement and the refused ids."""
    refused = []
    for _ in range(REDRAWS_LIMIT):
        given = spec(key=f"try-{len(refused)}{DRAWN_MARK}{made[name].tasks.hint(0)}", value=3)
        answer = made.answer(name, made.offer(name, given))
        assert isinstance(answer, events.SubmissionRefused), answer
        assert answer.kind == "Unavailable"
        refused.append(id_of(given.key))
        if given.key.endswith(DRAWN_MARK + made[name].tasks.hint(0)):
            break
    given = spec(key=made.drawn_key(name, is_local=True), value=3)
    return made.answer(name, made.offer(name, given, is_local=True)), refused


def dry_runs(made):
    return sum(isinstance(sent, SubmitBatch) and sent.is_dry_run for _, _, sent in made.sent)


def confirmations(made, name):
    return sum(not commit.changes for commit in made[name].seen(RowsChanged))


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("after_ms", MOMENTS_MS)
def test_work_goes_on_at_a_leader_that_is_cut_off(after_ms, is_busy):
    made = founded(echo(), workers="a", partitions=3)
    made.lead("b", 1)
    made.run(SECOND_NS)
    if is_busy:
        keep_busy(made, "a")
    made.isolate("a", is_noticed=False)
    made.run(after_ms * MILLISECOND_NS)
    begun = made.now
    answer, refused = submit_as_a_client(made, "a")
    assert made.now - begun <= 6 * SECOND_NS
    (task,) = answer.tasks
    assert answer.copies == 1
    made.run_until(lambda: task in made["a"].settled, 5 * SECOND_NS)
    assert made["a"].settled[task].value == raw(3)
    made.heal()
    made.run(15 * SECOND_NS)
    assert made.is_recorded(task)
    assert not any(made.is_recorded(each) or made.starts(each) for each in refused)


def test_work_goes_on_at_a_leader_that_is_about_to_step_down():
    rehearsal, made = founded(echo(), workers="a"), founded(echo(), workers="a")
    rehearsal.isolate("a", is_noticed=False)
    rehearsal.run_until(lambda: not rehearsal["a"].leads)
    made.isolate("a", is_noticed=False)
    made.run(rehearsal.now - made.now - 140 * MILLISECOND_NS)
    assert made["a"].leads
    answer, _ = submit_as_a_client(made, "a")
    assert answer.copies == 1


@pytest.mark.parametrize("after_ms", MOMENTS_MS)
def test_a_task_without_any_key_goes_on_at_a_leader_that_is_cut_off(after_ms):
    made = founded(echo(), workers="a")
    made.isolate("a", is_noticed=False)
    made.run(after_ms * MILLISECOND_NS)
    assert made.answer("a", made.offer("a", spec())).copies == 1


@pytest.mark.parametrize("has_drawn_key", [False, True])
@pytest.mark.parametrize("stall_ms", [2600, 8000])
def test_a_leader_whose_followers_have_slow_disks_waits_for_them(stall_ms, has_drawn_key):
    made = founded(echo(), partitions=3)
    made.run(SECOND_NS)
    made.stall_disks("bc")
    made.after(stall_ms * MILLISECOND_NS, made.release_disks)
    made.offer("b", spec(key=made.key_in(0)))
    made.run(300 * MILLISECOND_NS)
    given = drawn(made, "a") if has_drawn_key else spec()
    assert made.answer("a", made.offer("a", given)).copies == 3


def test_a_leader_does_not_take_its_own_answers_for_confirmations():
    made = founded(echo(), workers="a", partitions=2)
    keep_busy(made, "a")
    made.run(100 * MILLISECOND_NS)
    made.isolate("a", is_noticed=False)
    # The dry runs of this submission are answered at once, on the last commit's confirmation.
    made.offer("a", spec(key=made.key_in(0)), spec(key=made.key_in(1)))
    made.run(200 * MILLISECOND_NS)
    assert made.answer("a", made.offer("a", drawn(made, "a"))).kind == "Unavailable"


@pytest.mark.parametrize("has_calls", [False, True])
def test_a_reachable_leader_without_a_majority_is_given_nothing(has_calls):
    made = founded(echo(), workers="aw")
    keep_busy(made, "w")
    made.run(100 * MILLISECOND_NS)
    made.drop = lambda sender, to, message: (sender.name in "aw") != (to.name in "aw")
    if has_calls:
        keep_busy(made, "w", is_awaited=True)  # The leader answers these without its majority.
    else:
        made.run(500 * MILLISECOND_NS)
    given = drawn(made, "w")
    assert made.answer("w", made.offer("w", given)).kind == "Unavailable"
    assert made["a"].tasks.view(id_of(given.key)) is None


@pytest.mark.parametrize("name", "aw")
def test_a_commit_says_nothing_about_a_partition_with_other_voters(name):
    made = Mesh(*"abcdew", founders="abcde", partitions=8)
    for each in made.peers:
        made.start(each, *([(skill(), 8)] if each == "w" else []), run=echo())
    made.elect()
    routes = [made["a"].partitions.route(number) for number in range(8)]
    voters = [{made.by_id[peer_of(each)].name for each in route.voters} for route in routes]
    kept, lost = next(
        (one, other)
        for one, other in itertools.permutations(range(8), 2)
        if "a" in voters[one] & voters[other] and voters[one] != voters[other]
    )
    made.lead("a", kept, lost)
    made.run(SECOND_NS)
    away = voters[lost] - {"a"}
    made.drop = lambda sender, to, message: (sender.name in away) != (to.name in away)
    made.submit(name, spec(key=f"one{DRAWN_MARK}{hint_for(kept)}"))
    given = spec(key=f"other{DRAWN_MARK}{hint_for(lost)}")
    assert made.answer(name, made.offer(name, given)).kind == "Unavailable"


def test_work_that_was_sent_just_after_the_cut_stays_in_doubt():
    made = founded(echo(), workers="a")
    keep_busy(made, "a")
    made.isolate("a", is_noticed=False)
    assert made.answer("a", made.offer("a", drawn(made, "a"))).kind == "Unconfirmed"


@pytest.mark.parametrize("name", "aw")
def test_a_busy_mesh_needs_no_dry_run_and_no_confirmation(name):
    made = founded(echo(), partitions=4)
    made.submit(name, drawn(made, name))
    before = dry_runs(made), confirmations(made, "a")
    keep_busy(made, name)
    assert (dry_runs(made), confirmations(made, "a")) == before


def test_a_busy_leader_answers_the_dry_run_of_several_parts_without_a_confirmation():
    made = founded(echo(), partitions=2)
    keep_busy(made, "a")
    before = confirmations(made, "a")
    made.submit("w", spec(key=made.key_in(0)), spec(key=made.key_in(1)))
    assert (dry_runs(made) >= 2, confirmations(made, "a")) == (True, before)


@pytest.mark.parametrize("name", "aw")
def test_an_idle_leader_asks_its_majority_once_and_only_when_work_comes(name):
    made = founded(echo())
    before = confirmations(made, "a")
    made.run(10 * SECOND_NS)
    assert confirmations(made, "a") == before
    made.submit(name, drawn(made, name))
    assert (dry_runs(made), confirmations(made, "a")) == (1, before + 1)


@pytest.mark.parametrize("name", "aw")
def test_a_call_on_the_fast_path_needs_no_confirmation(name):
    made = founded(echo())
    made.run(SECOND_NS)
    before = confirmations(made, "a")
    made.submit(name, drawn(made, name), is_awaited=True)
    assert confirmations(made, "a") == before


@pytest.mark.parametrize(("name", "expected"), [("a", 0), ("w", 1)])
def test_a_single_voter_needs_no_confirmation(name, expected):
    made = founded(echo(), founders="a")
    made.run(SECOND_NS)
    before = confirmations(made, "a")
    made.submit(name, drawn(made, name))
    assert (dry_runs(made), confirmations(made, "a")) == (expected, before)
