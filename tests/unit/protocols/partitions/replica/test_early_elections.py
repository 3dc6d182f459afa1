"""Early tries on a busy machine, where an election takes longer than the pause between them."""

import heapq

import pytest

from protocols.machine import MILLISECOND_NS
from protocols.partitions.membership.placement import leader_order
from tests.support.protocols.partition_cluster import Cluster, name_of

PARTITIONS = range(8)


class BusyCluster(Cluster):
    """Each message and each write takes between a half and the whole of a delay."""

    def __init__(self, delay_ms, absent=""):
        self._delay_ns, self._absent, self._last = delay_ms * MILLISECOND_NS, absent, 0
        super().__init__("abc", len(PARTITIONS))

    def start(self, name):
        if name != self._absent:
            super().start(name)

    def _later(self, action, *arguments):
        delay_ns = self.rng.randint(self._delay_ns // 2, self._delay_ns)
        self._last = max(self._last, self.now + delay_ns)
        heapq.heappush(self._queue, (self._last, next(self._order), action, arguments))


@pytest.mark.parametrize("delay_ms", [1, 20, 40])
def test_the_preferred_voters_win_the_first_election_of_a_new_mesh(delay_ms):
    cluster = BusyCluster(delay_ms)
    cluster.run(5)
    for route in map(cluster.route, PARTITIONS):
        assert (route.term, route.leader) == (2, leader_order(route.partition, route.voters)[0])


def test_a_new_mesh_elects_other_voters_if_the_preferred_one_never_starts():
    cluster = BusyCluster(1, absent="a")
    assert {name_of(cluster.route(each).leader) for each in PARTITIONS} == {"b", "c"}


@pytest.mark.parametrize("delay_ms", [20, 40, 80])
def test_a_slow_failover_is_not_left_to_the_election_timeout(delay_ms):
    cluster = BusyCluster(delay_ms)
    cluster.run(5)
    cluster.kill("a")
    cluster.until(lambda: all(map(cluster.leader, PARTITIONS)), seconds=1.9)
