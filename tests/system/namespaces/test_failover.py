"""Hosts that lead partitions are lost for good, or cut off, and their tasks go on at others."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.support.namespaces.lan import lan
from tests.support.namespaces.lan_mesh import HEAL_S, sees
from tests.support.processes.keepers import (
    TAKEN_S,
    assert_pages_ran_once,
    assert_ran_once,
    marks,
    row,
    until_copying,
    until_ended,
    until_kept,
)
from tests.support.processes.rig import until
from tests.system.namespaces.five_hosts import NAMES, Network, joined

PAGES = 4
TASKS = 1_000

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Network]:
    with lan(tmp_path / "lan") as made:
        for name in NAMES:
            made.add(name)
        with joined(made) as network:
            yield network


def test_copies_are_on_other_hosts_where_there_are_any(tmp_path: Path) -> None:
    with lan(tmp_path / "lan") as made:
        anna, *_ = (made.add(name) for name in NAMES[:3])
        for name in NAMES[3:]:
            made.add_beside(anna, name)
        with joined(made) as network, network.by_name["anna"].mesh.client("anna") as client:

            def is_spread() -> bool:
                return all({"bert", "carl"} < {*row["voters"]} for row in client.ask("partitions"))

            until(is_spread, "every partition to have a replica on each host", TAKEN_S)


def test_a_workflow_goes_on_when_the_host_that_leads_it_is_lost_and_then_its_successor(
    network: Network, tmp_path: Path
) -> None:
    path = tmp_path / "marks"
    gates = [tmp_path / "first", tmp_path / "second"]
    with network.by_name["anna"].mesh.client("anna") as client:
        until_copying(client)
        inputs = {"path": str(path), "gates": [str(gate) for gate in gates], "count": PAGES}
        task = client.submit("chapters", **inputs).id
    lost: list[str] = []
    for gate in gates:
        until(lambda: f"at {gate.name}" in marks(path), "it to wait", TAKEN_S)  # noqa: B023
        lost.append(until_kept(network.client, task, not_by=lost))
        network.lose(lost[-1])
        gate.touch()
    assert len(until_ended(network.client, task)) == 3 * 2 * PAGES
    assert_pages_ran_once(path, 3 * PAGES)


def test_all_submitted_tasks_end_once_though_their_host_is_lost_half_way(
    network: Network, tmp_path: Path
) -> None:
    path = tmp_path / "marks"
    with network.by_name["anna"].mesh.client("anna") as client:
        until_copying(client)
        inputs = ({"path": str(path), "number": number, "seconds": 0.02} for number in range(TASKS))
        tasks = [client.submit("numbered", **each).id for each in inputs]
        until(lambda: len(marks(path)) >= TASKS // 2, "half of them to begin")
        network.lose("anna")
    assert [until_ended(network.client, task) for task in tasks] == list(range(TASKS))
    assert_ran_once(path, TASKS, lost="anna")


def test_a_host_that_is_cut_off_accepts_tasks_alone_which_are_copied_once_it_is_back(
    network: Network, tmp_path: Path
) -> None:
    anna, *others = network.lan.hosts
    there = partial(anna.mesh.client, "anna")
    with there() as client:
        until_copying(client)
        anna.pull_cable()
        until(partial(sees, anna, **dict.fromkeys(NAMES[1:], "dead")), "anna to be alone", HEAL_S)
        inputs = {"path": str(tmp_path / "marks"), "gate": str(tmp_path / "gate")}
        task = client.submit("numbered", number=1, **inputs).id
        until(lambda: marks(tmp_path / "marks") == ["1 anna"], "it to begin")
        assert client.task(task)["copies"] == 1
        anna.plug_cable()
        for host in others:
            until(partial(sees, host, anna="alive"), "anna to be back", HEAL_S)
        until_kept(there, task)
    # So it outlives its host.
    network.lose("anna")
    (tmp_path / "gate").touch()
    assert until_ended(network.client, task) == 1
    assert row(network.client, task)["custodian"] != "anna"
