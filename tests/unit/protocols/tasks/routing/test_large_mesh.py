"""In a mesh that forwards, the task engine tells and asks only the peers that are concerned."""

from collections import Counter

from protocols.machine import SECOND_NS
from protocols.tasks.bounds import only
from protocols.tasks.commands import AskLeader, RefusedJobEnded
from protocols.tasks.messages import MovingJob, PausesStored, PausesTold, SpentLate, TasksWanted
from protocols.tasks.operations.pause import HOME, ChangePause
from protocols.tasks.pause_table import SKILL, Pause
from protocols.wire import encode
from tests.support.tasks.founded_mesh import founded

WORKERS = "pqrstuvwx"


def large(**fields):
    made = founded(workers=WORKERS, partitions=3, forwards=True, **fields)
    made.lead_one_each("abc")
    made.run(SECOND_NS)
    made.sent.clear()
    return made


def sent(made, kind):
    return [(one, to) for one, to, message in made.sent if isinstance(message, kind) and one != to]


def pause(made):
    made.send("p", AskLeader, HOME, encode(ChangePause(0, Pause(SKILL, "echo"), True)))


def test_each_member_gets_a_pause_from_one_leader():
    made = large()
    pause(made)
    made.run(10 * SECOND_NS)
    told = Counter(to for _, to in sent(made, PausesTold) if to in WORKERS)
    assert told == dict.fromkeys(WORKERS, 1)
    assert len({one for one, to in sent(made, PausesTold) if to in WORKERS}) == 3


def test_the_members_of_a_silent_leader_get_a_pause_once_it_is_down():
    made = large()
    made.drop = lambda one, to, message: one.name == "b" and isinstance(message, PausesTold)
    pause(made)
    made.run(5 * SECOND_NS)
    assert not {one for one, _ in sent(made, PausesStored)} >= set(WORKERS)
    made.crash("b")
    made.run(5 * SECOND_NS)
    assert {one for one, _ in sent(made, PausesStored)} >= set(WORKERS)


def test_a_late_cost_goes_to_the_leaders_and_only_seldom_to_all():
    made = large()
    made["p"].command(RefusedJobEnded(MovingJob("gone", 1, "echo", "1", ()), only(0, 80)))
    made.run(5 * SECOND_NS)
    assert {to for _, to in sent(made, SpentLate)} == set("abc")
    made.run(400 * SECOND_NS)
    assert Counter(to for _, to in sent(made, SpentLate))["x"] == 2


def test_a_list_names_the_partitions_without_a_leader_and_asks_no_further_members():
    made = large()
    made.crash("b")
    made.crash("c")
    made.run(10 * SECOND_NS)
    assert made.listed("p").unavailable
    assert {to for _, to in sent(made, TasksWanted)} <= set("abc")
