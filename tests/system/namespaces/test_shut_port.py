"""A firewall that lets one of a host's two ports through."""

import contextlib
from pathlib import Path

import pytest

from tests.support.namespaces.lan import Host, lan
from tests.support.processes.rig import RUNNING, until

DATA = 7401
MISSED_S = 90.0

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]


def told_of(host: Host, member: str) -> str:
    """What `doctor` says of a member on another host."""
    rows = host.run("doctor").rows
    found = [row for row in rows if (row["check"], row["subject"]) == ("member", member)]
    return " ".join(f"{row['found']}: {row['why']}: {row['remedy']}" for row in found)


def test_a_host_with_a_shut_port_is_dead_to_others_and_they_to_it_and_the_port_is_named(
    tmp_path: Path,
) -> None:
    with lan(tmp_path) as network, contextlib.ExitStack() as ends:
        anna, bert = network.add("anna"), network.add("bert")
        for host in (anna, bert):
            RUNNING.append(host.mesh)
            ends.callback(RUNNING.remove, host.mesh)
            ends.callback(host.mesh.down)
            ends.callback(host.stop)
        anna.run("init", "--name", "anna")
        anna.serve()
        bert.run("join", anna.run("invite").row["token"], "--name", "bert")
        file = tmp_path / "bert.toml"
        file.write_text(f'dir = "{bert.mesh.path}"\n[listen]\ndata = {DATA}\n')
        bert.serve("--config", str(file))
        until(lambda: anna.mesh.state_of("bert", "anna") == "alive", "anna to see bert")
        until(lambda: bert.mesh.state_of("anna", "bert") == "alive", "bert to see anna")
        bert.drop(DATA)
        until(lambda: anna.mesh.state_of("bert", "anna") == "dead", "anna to miss bert", MISSED_S)
        until(lambda: bert.mesh.state_of("anna", "bert") == "dead", "bert to miss anna", MISSED_S)
        told = told_of(anna, "bert")
        assert (
            f"its handshake port answers, but its data port tcp://{bert.address}:{DATA} does not"
            in told
        )
        assert "firewall" in told
