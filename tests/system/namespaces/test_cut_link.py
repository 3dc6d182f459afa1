"""The link between two hosts stays cut, and both still reach a third one."""

from pathlib import Path

import pytest

from tests.support.namespaces.lan import lan
from tests.support.namespaces.lan_mesh import HEAL_S, sees
from tests.support.processes.keepers import until_copying
from tests.system.namespaces.five_hosts import NAMES, joined

KEYS = 48
"""Enough for some to belong to the partitions of each leader."""

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]


def test_work_with_keys_goes_on_at_both_ends_of_a_cut_link(tmp_path: Path) -> None:
    with lan(tmp_path / "lan") as made:
        anna, bert, _ = (made.add(name) for name in NAMES[:3])
        with joined(made):
            with anna.mesh.client("anna") as client:
                until_copying(client)
            anna.lose_packets_to(bert)
            for name, host in (("anna", anna), ("bert", bert)):
                with host.mesh.client(name) as client:
                    handles = [
                        client.options(key=f"{name}-{number}").submit(
                            "numbered", path=str(tmp_path / "marks"), number=number
                        )
                        for number in range(KEYS)
                    ]
                    assert [handle.result(HEAL_S) for handle in handles] == [*range(KEYS)]
            assert sees(anna, bert="alive", carl="alive")
