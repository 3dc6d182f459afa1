"""Who answers a leader's announcements."""

from collections import Counter

from protocols.partitions.messages import Available, AvailableForNow
from protocols.partitions.partitions import ANSWERS_PER_REPEAT
from protocols.signals import MemberUp
from tests.support.protocols.partition_cluster import HOUR_NS, Cluster, id_of

TURNS = 6
REPEAT_S = 5


def idle_cluster(members):
    """Return a leader and three peers, which take the mesh to have this many members."""
    cluster = Cluster("a")
    for name in "bcd":
        cluster.start(name)
    for number in range(members - 4):
        other = MemberUp(id_of(f"x{number}"), f"x{number}", f"tcp://x{number}:1", 0, 1, (), ())
        for name in "bcd":
            cluster.submit(name, other)
    cluster.run(61)
    cluster.sent.clear()
    return cluster


def answers(cluster, kind=Available):
    return Counter(sender for sender, _, message in cluster.sent if isinstance(message, kind))


def test_in_a_small_mesh_every_repeat_is_answered():
    cluster = idle_cluster(ANSWERS_PER_REPEAT)
    cluster.run(TURNS * REPEAT_S)
    assert list(answers(cluster).values()) == [TURNS] * 3


def test_in_a_large_mesh_the_peers_take_turns():
    cluster = idle_cluster(TURNS * ANSWERS_PER_REPEAT)
    for _ in range(TURNS):
        before = answers(cluster).total()
        cluster.run(REPEAT_S)
        assert answers(cluster).total() <= before + 1
    assert answers(cluster) == Counter("bcd")


def test_in_a_large_mesh_only_replicas_repeat_an_answer_at_once():
    cluster = idle_cluster(TURNS * ANSWERS_PER_REPEAT)
    (spare,) = set("bcd") - set(cluster.voters())
    for name in "bcd":
        cluster[name].slept_ns = HOUR_NS
    cluster.run(2 * REPEAT_S)
    assert answers(cluster, AvailableForNow) == {**dict.fromkeys("bcd", 2), spare: 1}


def test_a_changed_answer_does_not_wait_for_its_turn():
    cluster = idle_cluster(TURNS * ANSWERS_PER_REPEAT)
    for name in "bcd":
        cluster[name].slept_ns = HOUR_NS
    cluster.run(REPEAT_S)
    assert set(answers(cluster, AvailableForNow)) == set("bcd")


def test_one_answer_serves_for_the_many_changes_of_replicas_that_move():
    cluster = Cluster("abc", partitions=16)
    cluster.run(20)
    cluster.start("d")
    cluster.run(9)
    cluster.sent.clear()
    cluster.run(REPEAT_S)
    assert sum("d" in cluster.voters(each) for each in range(16)) >= 8
    assert answers(cluster)["a"] <= 3 * 3, "each of three leaders has one repeat, and changes"
