"""A token's rate holds for the whole mesh. All times are virtual."""

from contextlib import suppress

import pytest

from mesh import Agent
from mesh.testing import LocalMesh
from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.tokens.requests import REPORTS_REMEMBERED, CheckTokens, Usage


def accepted(holder):
    count = 0
    with suppress(Refused):
        while count < 1000:
            holder.use.charge()
            count += 1
    return count


def test_uses_share_the_burst_and_the_retry_time_is_enough(mesh):
    made = mesh.client.tokens.create("anna", rate="7/min", skills="*")
    ahead = mesh.leader_first(made)[1]
    mesh.peer(ahead).clocks.jump(60 * SECOND_NS)
    first, second = mesh.hold(made, ahead), mesh.hold(made, ahead)
    with pytest.raises(Refused, match="send fewer") as never:
        first.use.charge(8)
    assert never.value.retry_after_ns is None
    first.use.charge(3)
    assert accepted(second) == 4
    with pytest.raises(Refused, match="RateLimited") as later:
        first.use.charge()
    first.use.charge(0)
    mesh.run(later.value.retry_after_ns / SECOND_NS + 0.1)
    assert accepted(first) == 1


def test_using_three_peers_does_not_multiply_the_rate(mesh):
    made = mesh.client.tokens.create("anna", rate="10/s", skills="*")
    holders, total = [mesh.hold(made, at) for at in mesh.peers], 0
    for _ in range(600):
        total += sum(map(accepted, holders))
        mesh.run(0.1)
    assert 500 <= total <= 720


def test_neither_reconnecting_nor_a_failover_refills_the_allowance(mesh):
    made = mesh.client.tokens.create("anna", rate="10/day", skills="*")
    leader, follower, _ = mesh.leader_first(made)
    holder = mesh.hold(made, leader)
    holder.use.charge(6)
    holder.use.close()
    mesh.run(3)
    mesh.kill(leader)
    mesh.run(30)
    assert accepted(mesh.hold(made, follower)) == 4


def test_a_repeated_report_counts_once_and_a_clock_that_is_set_back_adds_nothing(mesh):
    made, hour_ns = mesh.client.tokens.create("anna", rate="24/day", skills="*"), 3600 * SECOND_NS

    def hours_after(report):
        request = CheckTokens({made.grant.id: Usage(bytes([report]), 2**62, 0, hour_ns)})
        return round(mesh.ask_leader(made, request).refill_ns / hour_ns)

    for report in range(REPORTS_REMEMBERED + 1):
        assert hours_after(report) == hours_after(report) == report + 1
    clocks = mesh.peer(mesh.leader_first(made)[0]).clocks
    clocks.jump(-2 * hour_ns)
    assert hours_after(1) == REPORTS_REMEMBERED + 1
    clocks.jump(2 * hour_ns)


def test_a_client_splits_a_batch_that_is_over_the_burst():
    agent = Agent("doubling")

    @agent.skill
    async def double(n: int) -> int:
        return 2 * n

    inputs, doubled = [{"n": n} for n in range(40)], list(range(0, 80, 2))
    with LocalMesh(agents=agent) as mesh:
        token = mesh.client.tokens.create("anna", rate="7/s", skills="*").token
        handles = mesh.connect(token=token).submit_many("double", inputs)
        assert [each.result() for each in handles] == doubled
        assert list(mesh.connect(token=token).map("double", inputs)) == doubled
