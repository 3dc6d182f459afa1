"""How the level of a peer's disk space spreads, and what it does to replicas and logs."""

import pytest

from protocols.partitions.commands import Evacuate, SpaceMeasured
from protocols.partitions.events import Evacuated, SpaceChanged
from protocols.partitions.messages import SpaceReport
from protocols.partitions.storage.layout import read_replicas
from tests.support.protocols.partition_cluster import Cluster, id_of

MB = 1_000_000


def use(percent):
    return SpaceMeasured(percent * MB, 100 * MB, True)


def level(cluster, of, seen_by):
    return cluster[seen_by].machine.space.level_at(id_of(of))


def drop_reports(sender, receiver, message):
    return isinstance(message, SpaceReport)


def test_a_level_ends_five_points_below_where_it_began():
    cluster = Cluster("abc")
    percents = [79, 80, 75, 94, 95, 90, 89, 94, 74, 79, 100, 0]
    levels = ["ok", *["short"] * 3, "full", "full", "short", "short", "ok", "ok", "full", "ok"]
    for percent, expected in zip(percents, levels, strict=True):
        cluster.submit("c", use(percent))
        cluster.run(0.01)
        assert [level(cluster, "c", each) for each in "abc"] == [expected] * 3, percent
    logged = [each.space for each in cluster["c"].saw(SpaceChanged)]
    assert logged == ["short", "full", "short", "ok", "full", "ok"]


def test_a_store_that_may_use_nothing_is_full():
    cluster = Cluster("a")
    cluster.submit("a", SpaceMeasured(4096, 0, False))
    assert level(cluster, "a", "a") == "full"


def test_peers_with_enough_space_say_nothing_about_it():
    cluster = Cluster("abc")
    cluster.submit("c", use(10))
    cluster.run(30)
    assert not [each for each in cluster.sent if drop_reports(*each)]


def test_a_lost_report_is_repeated_and_a_lost_all_clear_is_not_needed():
    cluster = Cluster("abc")
    cluster.drops = drop_reports
    cluster.submit("c", use(99))
    cluster.heal()
    cluster.until(lambda: level(cluster, "c", "a") == "full")
    for _ in range(60):
        cluster.run(1)
        assert level(cluster, "c", "a") == "full"
    cluster.drops = drop_reports
    cluster.submit("c", use(10))
    cluster.until(lambda: level(cluster, "c", "a") == "ok")


def test_a_peer_that_starts_learns_at_once_who_is_full():
    cluster = Cluster("abc")
    cluster.submit("c", use(99))
    cluster.kill("a")
    cluster.start("a")
    cluster.run(0.01)
    assert level(cluster, "c", "a") == "full"


def test_a_full_peer_that_is_down_holds_nothing_up():
    cluster = Cluster("abc")
    cluster.submit("c", use(99))
    cluster.run(0.01)
    cluster.kill("c")
    assert level(cluster, "c", "a") == "ok"


def test_a_peer_that_restarts_unnoticed_with_a_larger_quota_says_so_at_once():
    cluster = Cluster("abc")
    cluster.submit("c", use(99))
    cluster.run(0.01)
    cluster.kill("c", reason=None)
    cluster.start("c", use(10))
    cluster.run(0.01)
    assert level(cluster, "c", "a") == "ok"


@pytest.mark.parametrize("is_known", [True, False])
def test_a_full_peer_replaces_a_lost_replica_only_once_it_has_room(is_known):
    cluster = Cluster("abc")
    if not is_known:
        cluster.drops = drop_reports
    cluster.start("d", use(99))
    cluster.kill("c")
    cluster.run(120)
    assert (cluster.voters(), cluster["d"].machine.status()) == ("abc", [])
    cluster.submit("d", use(85))
    cluster.until(lambda: cluster.voters() == "abd")


def test_a_full_peer_is_passed_over_for_one_that_has_room():
    cluster = Cluster("abc", partitions=8)
    cluster.start("d", use(99))
    cluster.start("e", use(85))
    cluster.kill("c")
    cluster.run(64)
    assert {cluster.voters(each) for each in range(8)} == {"abe"}


def test_healthy_replicas_do_not_move_to_a_peer_that_is_short_of_space():
    cluster = Cluster("abc", partitions=8)
    cluster.start("d", use(85))
    cluster.run(30)
    assert cluster["d"].machine.status() == []
    cluster.submit("a", use(99))
    cluster.submit("d", use(10))
    cluster.until(lambda: len(cluster["a"].machine.status()) < 8)


def test_an_evacuation_waits_for_a_full_peer_instead_of_giving_up_voters():
    cluster = Cluster("abc")
    cluster.start("d", use(99))
    cluster.run(20)
    cluster.submit("a", Evacuate(id_of("c")))
    cluster.run(60)
    assert (cluster.voters(), cluster["a"].saw(Evacuated)) == ("abc", [])
    cluster.submit("d", use(10))
    cluster.until(lambda: cluster["a"].saw(Evacuated))
    assert cluster.voters() == "abd"


def test_logs_keep_to_a_tenth_of_a_small_limit():
    cluster = Cluster("abc")
    cluster.submit("a", SpaceMeasured(0, 10 * MB, True))
    for _ in range(40):
        cluster.commit({b"key": bytes(100_000)})
        cluster.run(0.3)

    def log_bytes(name):
        (record,) = read_replicas(cluster[name].store)
        return sum(segment.size for segment in record.log.segments)

    assert log_bytes("a") <= MB < 4 * MB < log_bytes("b")
    assert cluster["a"].rows() == cluster["b"].rows()
