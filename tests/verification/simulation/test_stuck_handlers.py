"""Exclusive handlers that ignore their stop keep their keys, and never overlap, under faults."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.parameters import LEASE_TTL_MS
from simulations.run import run
from simulations.world.modelled_agents import Workers

STUCK_NS = LEASE_TTL_MS * MILLISECOND_NS + 2 * SECOND_NS


@pytest.mark.slow
def test_stuck_handlers_run_on_for_as_long_as_their_leases_are_renewed(monkeypatch):
    stop, outlasted = Workers._stop, []  # noqa: SLF001

    def stop_late(workers, key, status, waited_ns=0):
        handling, peer = workers.handlings.get(key), workers._peer  # noqa: SLF001
        if handling is not None and handling.busy and handling.job.fencing_token:
            has_lease = peer.core.tasks.lease_until(*key[1:]) > peer.clock().monotonic_ns
            if has_lease and waited_ns < STUCK_NS:
                look = SECOND_NS // 4
                workers.later(
                    look, handling, lambda: stop_late(workers, key, status, waited_ns + look)
                )
                return
            outlasted.append(has_lease)
        stop(workers, key, status)

    monkeypatch.setattr(Workers, "_stop", stop_late)
    for seed in range(40):  # Few seeds have a handler whose lease outlasts it.
        if seed >= 8 and len(set(outlasted)) == 2:
            break
        run("exclusive", seed)
    assert set(outlasted) == {True, False}
