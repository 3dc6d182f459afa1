"""In a mesh that forwards, the task engine tells and asks only the peers that are concerned."""

from collections import Counter

from protocols.machine import SECOND_NS
from protocols.tasks.bounds import only
from protocols.tasks.commands import AskLeader, RefusedJobEnded
from protocols.tasks.messages import MovingJob, PausesTold, SpentLate, TasksWanted
from protocols.tasks.operations.pause import HOME, AwaitPauses, ChangePause
from protocols.tasks.pause_table import SKILL, Pause
from protocols.tasks.records import PausesRecorded
from protocols.wire import encode
from tests.support.protocols.ring_overlay import RingOverlay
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


def test_a_pause_travels_between_neighbours():
    made = large()
    pause(made)
    made.run(10 * SECOND_NS)
    assert {one.name for one in made.up() if has_pause(one)} == set(made.peers)
    for one, to in sent(made, PausesTold):
        assert made[to].id in RingOverlay(made[one].id, made.by_id.keys).neighbours()


def has_pause(peer):
    return any(isinstance(record, PausesRecorded) for record in peer.tasks.snapshot())


def test_one_leader_collects_each_members_confirmation_for_an_operator():
    made = large()
    pause(made)
    made.run(SECOND_NS)
    made.sent.clear()
    for partition in range(3):
        made.send("p", AskLeader, partition, encode(AwaitPauses(1)))
    made.run(10 * SECOND_NS)
    told = Counter(to for _, to in sent(made, PausesTold) if to in WORKERS)
    assert set(told.values()) == {1}
    assert len(told) >= len(WORKERS) - 6  # The leaders' neighbours have confirmed it already.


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
