"""Payments, approvals, cancels and redrives while real peers are killed, paused and cut off.

Each fault hits four orders in mid-flight: one completes, one is cancelled, one fails for good, and
one is redriven. The test repeats a request only until a peer acknowledges it. Afterwards a ledger
of all transfers shows whether anything was lost or done twice.
"""

import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import pytest

from mesh.client import Client, MeshError
from tests.support.agents.workflows.payments import INSTALMENTS, lines_of
from tests.support.namespaces.faults import (
    PATIENCE_S,
    cut_off,
    killed,
    name_of,
    paused,
    three_hosts,
)
from tests.support.namespaces.lan import Host, Lan
from tests.support.namespaces.lan_mesh import all_see_all
from tests.support.processes.keepers import KEPT, until_copying, until_kept
from tests.support.processes.rig import AGENTS, until

PLANS = ("complete", "cancel", "fail", "redrive")
SHORT_S, LONG_S = 1.0, 12.0
"""A short fault is over before the other peers elect a new leader; a long one is not."""
RETRY_S = 0.1
TRANSFERS_PER_WAVE = 14
"""Four orders make at least so many."""

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Lan]:
    agents = "--agents", str(AGENTS / "workflows/payments.py"), "--agents", KEPT
    with three_hosts(tmp_path / "lan", *agents) as made:
        yield made


class Customer:
    """Takes one order to its end, by way of any peer."""

    def __init__(self, network: Lan, home: Host, ledger: Path, name: str, plan: str) -> None:
        self.name, self.plan, self.ledger = name, plan, ledger
        self.hosts = network.hosts
        self.rng = random.Random(name)
        with home.mesh.client(name_of(home)) as client:
            self.task = client.submit("order", ledger=str(ledger), name=name, plan=plan).id
        until_kept(self.connect, self.task)

    def connect(self) -> Client:
        hosts = self.rng.sample(self.hosts, len(self.hosts))
        return Client(address=[str(host.mesh.socket(name_of(host))) for host in hosts])

    def insist(self, what: str, request: Callable[[Client], Any]) -> Any:
        """Repeat a request until it returns something true."""
        ends, last = time.monotonic() + PATIENCE_S, None
        while time.monotonic() < ends:
            try:
                with self.connect() as client:
                    if last := request(client):
                        return last
            except (MeshError, TimeoutError) as error:
                last = error
            time.sleep(RETRY_S)
        raise AssertionError(f"{self.name} ({self.task}) waited in vain for {what}: {last!r}")

    def story(self, task: str = "") -> dict[str, Any]:
        return self.insist("its story", lambda client: client.why(task or self.task))

    def until_state(self, *states: str) -> None:
        self.insist(str(states), lambda client: client.task(self.task)["state"] in states)

    def question(self, client: Client, part: int) -> str:
        """The state of the question about an instalment; empty until it is asked."""
        steps = client.why(self.task)["journal"]
        return "".join(each["state"] for each in steps if each["label"] == f"{self.name} {part}?")

    def answer(self, part: int) -> None:
        def request(client: Client) -> bool:
            for question in client.questions():
                if question["question"] == f"{self.name} {part}?":
                    return bool(client.answer(question["id"], f"answer {part}"))
            return self.question(client, part) not in ("", "open")

        self.insist(f"answer {part}", request)

    def send(self, name: str, value: str) -> None:
        def request(client: Client) -> bool:
            client.options(key=name).send(self.task, name, value)
            return True

        self.insist(name, request)

    def redrive(self, client: Client) -> bool:
        is_failed = client.task(self.task)["state"] in ("failed", "dead")
        return not is_failed or client.redrive(self.task)["redriven"]

    def run(self) -> None:
        self.answer(0)
        self.send("approve 1", "message 1")
        if self.plan == "cancel":
            self.insist("question 1", lambda client: self.question(client, 1))
            self.insist("the cancel", lambda client: client.cancel(self.task))
            self.until_state("cancelled")
            return
        self.insist("question 2", lambda client: self.question(client, 2))
        with ThreadPoolExecutor() as race:
            answering = race.submit(self.answer, 2)
            self.send("approve 2", "message 2")
        answering.result()
        self.send("close", "")
        if self.plan != "complete":
            self.until_state("failed", "dead")
        if self.plan == "redrive":
            Path(f"{self.ledger}.{self.name}").touch()
            self.insist("the redrive", self.redrive)
        if self.plan != "fail":
            self.until_state("done")


def check(customer: Customer, ledger: dict[str, str]) -> int:
    """Check an order against the ledger, and remove its transfers from there.

    Returns:
        How many of its transfers were interrupted.
    """
    story = customer.story()
    stories = [story, *(customer.story(each["task"]) for each in story["journal"] if each["task"])]
    transfers = {
        f"{each['task']}/{step['place']}": step
        for each in stories
        for step in each["journal"]
        if step["label"] == "transfer"
    }
    certain = [key for key, step in transfers.items() if step["state"] == "done"]
    assert set(certain) <= set(ledger), f"{customer.name}: a recorded transfer never happened"
    refunds = [ledger[key] for key in ledger if key in certain and "refund" in ledger[key]]
    made = [ledger.pop(key) for key in transfers if key in ledger]
    if customer.plan in ("cancel", "fail"):
        assert story["state"] == ("cancelled" if customer.plan == "cancel" else "failed")
        assert refunds == sorted(refunds, reverse=True)
        undone = {step["place"] for step in transfers.values() if step["place"].startswith("undo")}
        paid = [int(each.split()[-1]) for each in made if each.startswith("pay")]
        assert {f"undo.{part + 1}" for part in paid} <= undone, story
        assert customer.plan == "cancel" or len(undone) == INSTALMENTS, story
        return len(transfers) - len(certain)
    result = story["result"]
    assert (result["approvals"], result["unread"]) in [
        (["answer 0", "message 1", "answer 2"], ["message 2"]),
        (["answer 0", "message 1", "message 2"], []),
    ]
    assert len(result["payments"]) == len(transfers) == INSTALMENTS + (customer.plan == "redrive")
    for part, outcome in result["payments"].items():
        assert outcome == "unknown" or f"pay {customer.name} {part}" in made
    assert not any(each.startswith("refund") for each in made)
    return len(transfers) - len(certain)


FAULTS = [
    (killed, "worker", SHORT_S),
    (paused, "leader", LONG_S),
    (cut_off, "worker", LONG_S),
    (killed, "leader", LONG_S),
    (paused, "worker", LONG_S),
    (cut_off, "leader", LONG_S),
]
"""What happens to the peer that runs a transfer, or to the leader of the orders, and how long."""


def strike(network: Lan, wave: list[Customer], fault: tuple[Any, str, float], after: int) -> None:
    """Take orders to their ends, with a fault between the effect and the record of a transfer."""
    (happen, role, seconds), ledger = fault, wave[0].ledger
    count = len(lines_of(ledger)) + after
    hold = Path(f"{ledger}.hold.{count}")
    hold.touch()
    with ThreadPoolExecutor(len(wave)) as threads:
        runs = [threads.submit(customer.run) for customer in wave]
        until(lambda: len(lines_of(ledger)) >= count, f"transfer {count}", PATIENCE_S)
        name = wave[0].story()["custodian"] if role == "leader" else lines_of(ledger)[-1][1]
        with happen(next(host for host in network.hosts if name_of(host) == name)):
            hold.unlink()
            wait(runs, seconds)
    for run in runs:
        run.result()
    until(lambda: all_see_all(network), "all to see all again", PATIENCE_S)


def test_nothing_that_was_acknowledged_is_lost_or_done_twice(
    network: Lan, tmp_path: Path, rng: random.Random
) -> None:
    path = tmp_path / "ledger"
    path.touch()
    for host in network.hosts:
        with host.mesh.client(name_of(host)) as client:
            until_copying(client)
    waves = [
        [Customer(network, home, path, f"{plan}-{number}", plan) for plan in PLANS]
        for number, home in enumerate(network.hosts * 2)
    ]
    for wave, fault in zip(waves, FAULTS, strict=True):
        strike(network, wave, fault, after=rng.randint(1, TRANSFERS_PER_WAVE))

    transfers = Counter(what for _, _, what in lines_of(path))
    assert [what for what, count in transfers.items() if count > 1] == []
    ledger = {key: what for key, _, what in lines_of(path)}
    customers = [customer for wave in waves for customer in wave]
    unknown = sum(check(customer, ledger) for customer in customers)
    assert ledger == {}, "these transfers belong to no step"
    assert unknown, "no fault hit a transfer"
    assert customers[0].insist("the questions", lambda client: [client.questions()]) == [[]]
