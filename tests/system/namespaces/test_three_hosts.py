"""Three hosts on a bridge, joined by hand: cables are pulled, work goes on, membership heals."""

import contextlib
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from mesh.client import Client
from tests.support.namespaces.lan import Host, Lan, lan
from tests.support.namespaces.lan_mesh import HEAL_S, all_see_all, found, sees
from tests.support.processes.rig import RUNNING, until

WINDOW = 600
"""More tasks than two peers have slots for, so the auction has to give some to each."""

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lan]:
    with lan(tmp_path_factory.mktemp("lan")) as made, contextlib.ExitStack() as ends:
        for name in ("anna", "bert", "carl"):
            host = made.add(name)
            RUNNING.append(host.mesh)
            ends.callback(RUNNING.remove, host.mesh)
            ends.callback(host.mesh.down)
            ends.callback(host.stop)
        found(made)
        yield made


def test_three_hosts_that_joined_by_hand_are_one_mesh(network: Lan) -> None:
    until(partial(all_see_all, network), "all to see all")
    anna, bert, carl = network.hosts
    assert {host.mesh.folder.read().mesh for host in network.hosts} == {
        anna.mesh.folder.read().mesh
    }
    for host, to in ((anna, "carl"), (bert, "anna"), (carl, "bert")):
        row = host.run("call", "echo", f"from={host.address}", "--to", to).row
        assert (row["result"], row["producer"]) == ({"from": host.address}, to)


def test_work_goes_on_while_a_cable_is_out_and_membership_heals(network: Lan) -> None:
    until(partial(all_see_all, network), "all to see all", HEAL_S)
    anna, _, carl = network.hosts
    is_enough, submitted = threading.Event(), []

    def inputs() -> Iterator[dict[str, float]]:
        while not is_enough.is_set():
            submitted.append({"seconds": 1.0})
            yield submitted[-1]

    def work() -> int:
        with Client(dir=anna.mesh.path) as client:
            return sum(1 for _ in client.map("sleep", inputs(), window=WINDOW))

    def have_all_worked() -> bool:
        rows = anna.run("tasks", "--state", "done", "--limit", str(WINDOW)).rows
        return {row["producer"] for row in rows} >= {"anna", "bert", "carl"}

    with ThreadPoolExecutor(1) as pool:
        worked = pool.submit(work)
        try:
            until(have_all_worked, "every host to run a task", HEAL_S)
            carl.pull_cable()
            _until_each_side_misses_the_other(anna, carl)
            is_enough.set()
            assert worked.result(120) == len(submitted)
        finally:
            is_enough.set()
            carl.plug_cable()
    until(partial(all_see_all, network), "all to see all again", HEAL_S)
    assert anna.run("call", "echo", "--to", "carl").row["producer"] == "carl"


def _until_each_side_misses_the_other(anna: Host, carl: Host) -> None:
    until(partial(sees, anna, bert="alive", carl="dead"), "anna to miss carl alone", HEAL_S)
    until(partial(sees, carl, anna="dead", bert="dead"), "carl to be alone", HEAL_S)
    assert carl.run("call", "echo", "alone:=true").row["producer"] == "carl"


def test_the_others_go_on_without_the_host_that_invited_them(network: Lan) -> None:
    until(partial(all_see_all, network), "all to see all", HEAL_S)
    anna, bert, carl = network.hosts
    anna.pull_cable()
    until(partial(sees, bert, anna="dead", carl="alive"), "bert to miss anna alone", HEAL_S)
    assert bert.run("call", "echo", "--to", "carl").row["producer"] == "carl"
    # A peer that starts meanwhile finds the mesh by the others.
    carl.stop()
    carl.serve()
    until(partial(sees, carl, bert="alive"), "carl to find bert", HEAL_S)
    anna.plug_cable()
    until(partial(all_see_all, network), "all to see all again", HEAL_S)


def test_a_newcomer_behind_a_pulled_cable_is_told_that_nobody_answers(network: Lan) -> None:
    until(partial(all_see_all, network), "all to see all", HEAL_S)
    anna, bert, _ = network.hosts
    token = anna.run("invite").row["token"]
    anna.pull_cable()
    place = bert.mesh.path.parent / "dora"
    words = ("join", token, "--name", "dora", "--dir", str(place))
    try:
        told = bert.run(*words, expect=3).err
    finally:
        anna.plug_cable()
    assert "nobody-answers" in told
    assert anna.address in told
    assert not place.exists()
    until(partial(all_see_all, network), "all to see all again", HEAL_S)
