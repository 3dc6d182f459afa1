"""The order desk gives its customers the right result, whatever the day brings."""

import shutil
import sys
import time

import pytest

from mesh import Client
from tests.support.applications.order_desk.day import a_day
from tests.support.applications.order_desk.judge import judge
from tests.support.processes.rig import until
from tests.support.processes.shifted_clock import ShiftedClock
from tests.support.processes.troubled_disk import TroubledDisk
from tests.support.releases.release import Version, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]
GRACE_S = 5
"""A shipment that begins later than this after a change is well after it."""


def code_is_reloaded(day):
    day.deploy(day.source.replace("5 * quantity", "6 * quantity"))


def a_reaction_is_renamed(day):
    day.source = day.source.replace("def notify(", "def send_receipt(")
    day.source = day.source.replace('on("shipments/",', 'on("shipments/", renamed_from="notify",')
    day.deploy(day.source)


def a_peer_joins(day):
    day.version.mesh("up", "-n", "5", "--detach")


def a_peer_stops_and_returns(day):
    day.version.mesh("down", "peer-5")
    time.sleep(10)
    day.version.mesh("up", "--detach")


def the_provider_is_down(day):
    day.provider.is_down = True
    day.customers.order_more()
    time.sleep(30)
    day.provider.is_down = False


def a_bad_deploy_is_taken_back(day):
    day.deploy(day.source.replace('version="1"', 'version="2"').replace("5 * quantity", "1 // 0"))
    day.customers.order_more()
    until(lambda: "ZeroDivisionError" in day.version.mesh("tasks").out, "a failure", 120)
    day.deploy(day.source)


def the_operator_retries_what_failed(day):
    day.version.mesh("reactions", "retry", "check")


def a_clock_jumps_both_ways(day):
    clock = ShiftedClock(day.version.folder / "clock")
    day.version.mesh("down", "peer-2")
    Version(day.version.python, day.version.folder, clock.environ).mesh("up", "--detach")
    until(lambda: _leads(day, "peer-2"), "peer-2 to lead", 120)
    for days in (40, 0, -40, 0):
        clock.set(days * 86400)
        time.sleep(15)
        if days:
            until(lambda: not _leads(day, "peer-2"), "peer-2 to give up leading", 120)


def _leads(day, name):
    return f'"leader": "{name}"' in day.version.mesh("partitions", expect=None).out


def a_peer_is_killed(day):
    day.has_crashed = True
    day.version.mesh("kill", "peer-3")
    time.sleep(10)
    day.version.mesh("up", "--detach")


def a_peer_is_frozen(day):
    day.has_crashed = True
    day.version.mesh("pause", "peer-4")
    time.sleep(20)
    day.version.mesh("resume", "peer-4")


def the_bank_is_down(day):
    """A peer stores new tasks in a partition that it leads, so peer-2's disk gets these."""
    (outage := day.file.with_name("bank-is-down")).touch()
    until(lambda: _leads(day, "peer-2"), "peer-2 to lead", 120)
    with Client(address=socket_of(day.version.folder, "peer-2")) as client:
        for refund in [client.submit("refund", complaint=number) for number in range(10)]:
            refund.outcome(120)
    outage.unlink()


def a_disk_is_slow(day):
    day.disk = TroubledDisk(day.version.folder / "disk")
    day.version.mesh("down", "peer-2")
    Version(day.version.python, day.version.folder, day.disk.environ).mesh("up", "--detach")
    until(lambda: _leads(day, "peer-2"), "peer-2 to lead", 120)
    with day.disk.being("slow"):
        time.sleep(40)


def that_disk_fills_and_empties(day):
    with day.disk.being("full"):
        until(lambda: day.client.ask("status")["short_of_space"], "the others to notice", 60)
        day.customers.order_more()
        time.sleep(70)  # For a minute, a new leader keeps ended tasks in memory and deletes none.


def the_mesh_is_lost_and_restored(day):
    """The backup has orders under review. Nothing ships after it, so nothing may ship twice."""
    mesh, folder = day.version.mesh, day.version.folder
    day.close_shop()
    day.provider.reviews.clear()
    day.customers.place_burst()
    until(
        lambda: not any(day.client.board.ls("orders/", where={"state": "new"})), "the checks", 120
    )
    mesh("backup", "backups")
    day.version.stop("kill")
    (folder / "mesh").rename(folder / "lost")
    day.provider.reviews.set()
    mesh("restore", "backups", "--no-paused", "--name", "peer-1", "--agents", str(day.file))
    mesh("up", "--detach")
    day.customers.move_to(day.connect())
    time.sleep(25)  # The operator logs in to the other hosts.
    mesh("up", "-n", "4", "--detach")
    mesh("electors", "add", "peer-2", "peer-3", "peer-4")
    day.open_shop()


BAD_DISKS = [
    the_bank_is_down,
    a_disk_is_slow,
    that_disk_fills_and_empties,
    the_mesh_is_lost_and_restored,
]
troubles_disks = pytest.mark.skipif(
    sys.platform != "linux" or not shutil.which("cc"), reason="it needs Linux and a C compiler"
)
ORDINARY = [code_is_reloaded, a_peer_joins, a_peer_stops_and_returns]


def verdict_of(day, events, rng, grace_s=GRACE_S):
    orders = day.run(events, rng)
    verdict = judge(orders, grace_s, day.dead_letters.items())
    shipped = sum(bool(order.shipments) for order in orders.values())
    changes = sum(len(order.acts) - 1 for order in orders.values())
    print(f"{len(orders)} orders, {changes} changes, {shipped} shipped")
    print(f"{len(day.dead_letters)} dead letters")
    for fault, keys in verdict.items():
        print(f"{fault}: {len(keys)}, such as {keys[0]}: {(orders | day.dead_letters)[keys[0]]}")
    assert min(shipped, changes) > 0
    return verdict


def test_an_ordinary_day(rng):
    with a_day() as day:
        assert verdict_of(day, [*ORDINARY, a_reaction_is_renamed], rng) == {}


def test_a_day_with_an_outage_a_rollback_and_a_wrong_clock(rng):
    events = [
        a_bad_deploy_is_taken_back,
        the_operator_retries_what_failed,
        the_provider_is_down,  # Nobody retries after this.
        a_clock_jumps_both_ways,
    ]
    with a_day() as day:
        assert verdict_of(day, events, rng) == {}


def test_a_day_with_crashes(rng):
    with a_day() as day:
        # A run that has begun keeps its value, and goes on only after the failover.
        assert verdict_of(day, [a_peer_is_killed, a_peer_is_frozen], rng, grace_s=40) == {}


@troubles_disks
def test_a_day_with_bad_disks_and_a_restore(rng):
    with a_day() as day:
        # A run that has begun keeps its value, and each of its steps may wait for slow syncs.
        assert verdict_of(day, BAD_DISKS, rng, grace_s=15) == {}
        assert len(day.dead_letters) >= 10
