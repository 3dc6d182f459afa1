"""The scenario full-disks notices when one host's full disk harms the rest of the mesh."""

import pytest
from msgspec.structs import replace

from protocols.signals import SpaceUse
from protocols.tasks.routing.leaders import Leaders
from simulations.plan import draw
from simulations.run import Run
from simulations.scenario import SCENARIOS, Rates
from simulations.schedule import DiskTrouble
from simulations.world.world import Violation

pytestmark = pytest.mark.slow


def run_without_random_faults(seed=1, **fields):
    Run(draw(replace(SCENARIOS["full-disks"], rates=Rates(), **fields), seed)).execute()


def run_with_full_disks(*peers, seed=1):
    faults = [DiskTrouble(at_ms=25_000, peer=it, kind="crowded", for_ms=25_000) for it in peers]
    run_without_random_faults(seed, faults=tuple(faults))


@pytest.mark.parametrize(
    ("removed", "invariant"),
    [
        ("protocols.tasks.routing.leaders.Leaders.note_withdrawn", "refuses-nothing"),
        ("protocols.raft.replica.Replica.pause", "is-spared: the store"),
        ("mesh.core.peer.PeerCore._left_to_others", "is-spared: .* runs"),
        ("protocols.blackboard.writes.refused_writes.RefusedWrites.note", "says-stale"),
    ],
)
def test_each_part_of_a_withdrawal_is_missed(monkeypatch, removed, invariant):
    monkeypatch.setattr(removed, lambda *_: ())
    with pytest.raises(Violation, match=f"full-disk-{invariant}"):
        run_without_random_faults()


def test_deleting_all_history_for_one_disk_is_noticed(monkeypatch):
    space_reported = Leaders.space_reported

    def as_a_quota(self, report):
        space_reported(self, replace(report, use=SpaceUse(report.use.level, 10**4, 10**4, True)))

    monkeypatch.setattr(Leaders, "space_reported", as_a_quota)
    with pytest.raises(Violation, match="only-the-deleted-is-gone"):
        run_with_full_disks("peer-1")


def test_deleting_failed_runs_for_a_majority_of_disks_is_noticed(monkeypatch):
    monkeypatch.setattr("simulations.faults.quotas.ROOMS", (1.0,))
    monkeypatch.setattr("protocols.signals.SpaceUse.excess_bytes", property(lambda _: 1))
    monkeypatch.setattr("protocols.tasks.paging.early_deletion._examine", lambda *_: (1, False))

    def run_seeds():
        for seed in range(1, 7):  # Only some have a failed run that is old enough to be deleted.
            run_with_full_disks("peer-1", "peer-2", seed=seed)

    with pytest.raises(Violation, match="only-the-deleted-is-gone"):
        run_seeds()
