"""A brief run of the scenario slow-disks ends before its checker expects anything."""

from simulations.run import run


def test_slow_disks_are_named_and_lead_nothing(run_seed):
    assert run("slow-disks", run_seed).coverage["a slow disk leads nothing"]
