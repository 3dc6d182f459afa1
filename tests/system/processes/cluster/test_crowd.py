"""Many real peers on one machine."""

import random
import statistics
import time

import pytest

from mesh.runtime.process import launcher
from tests.support.paths import ROOT
from tests.support.processes.rig import local_mesh, until

pytestmark = [pytest.mark.slow, pytest.mark.processes]

SWARM = [str(ROOT / "tests/benchmarks/swarms/agents.py")]
SLOW_S = 600
VERDICTS = {
    "the database is slow": "add an index: approved",
    "the network is down": "reboot the router: rejected",
}


def counts_of(path, size):
    """Return what the median peer dials and sends: in a start, a restart, and ten idle seconds."""
    with local_mesh(path, size) as mesh:

        def counted():
            return [mesh.status(name)["links"] for name in mesh.names()[:-1]]

        time.sleep(5)
        started = counted()
        mesh.kill(mesh.names()[-1])
        mesh.up()
        time.sleep(5)
        restarted = counted()
        time.sleep(10)
        phases = {"start": ([dict.fromkeys(started[0], 0)] * len(started), started)}
        phases |= {"restart": (started, restarted), "idle": (restarted, counted())}
    return {
        (phase, what): statistics.median(b[what] - a[what] for a, b in zip(*ends, strict=True))
        for phase, ends in phases.items()
        for what in ("dials", "messages")
    }


def test_a_peers_dials_and_requests_do_not_grow_with_the_mesh(tmp_path_factory):
    small, large = (counts_of(tmp_path_factory.mktemp("mesh"), size) for size in (24, 72))
    print(small, large)
    assert large["start", "dials"] <= 1.5 * small["start", "dials"]
    # Each member's record has to reach each peer, so only the messages beyond that must not grow.
    assert large["start", "messages"] - 2 * 72 <= 1.5 * small["start", "messages"]
    for phase in ("restart", "idle"):
        assert large[phase, "dials"] <= small[phase, "dials"] + 2
        assert large[phase, "messages"] <= 1.2 * small[phase, "messages"]


def test_the_swarm_is_right_on_a_hundred_peers_while_ten_are_replaced(tmp_path, run_seed):
    rng = random.Random(run_seed)
    incidents = [rng.choice(list(VERDICTS)) for _ in range(200)]
    electors, others = rng.sample(range(2, 8), 2), rng.sample(range(8, 101), 8)
    victims = [f"peer-{number}" for number in (*electors, *others)]
    with local_mesh(tmp_path, 100, SWARM) as mesh, mesh.client("peer-1") as client:

        def partitions():
            return mesh.cli("partitions", expect=None, timeout_s=SLOW_S).rows

        def have_healed():
            time.sleep(2)
            rows = partitions()
            return all(it["healthy"] and killed.isdisjoint(it["names"].values()) for it in rows)

        def verdicts():
            return {entry.key: entry.value for entry in client.board.ls("verdicts/")}

        killed, posted = set(), 0
        while victims:
            # The peers of one round share no partition, so each keeps a majority.
            groups, struck = [set(row["names"].values()) for row in partitions()], set()
            for victim in list(victims):
                if all(len(group & {victim, *struck}) <= 1 for group in groups):
                    struck.add(victim)
                    victims.remove(victim)
                    for number in range(posted, posted + 20):
                        client.board.put(f"incidents/{number}", incidents[number])
                    posted += 20
                    mesh.kill(victim)
            killed |= struck
            launcher.prepare(mesh.path, 100 + len(killed), SWARM)
            mesh.start(mesh.names()[-len(struck) :])
            until(have_healed, "the partitions to heal", SLOW_S)
        until(lambda: len(verdicts()) == 200, "all verdicts", SLOW_S)
        assert verdicts() == {f"verdicts/{n}": VERDICTS[it] for n, it in enumerate(incidents)}
        mesh.converge()
        assert len(launcher.running(mesh.folder)) == 100
