"""Reports that come late or twice, and messages and records that are made up."""

import random

import msgspec
import pytest

from mesh.limits import AMOUNT_LIMIT
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import SwapAnswered, SwapAsked
from protocols.tasks.bounds import NOTHING, Rate, Report, Terms, TurnWanted, only
from protocols.tasks.copying import records_of
from protocols.tasks.messages import LIMIT, SPEND, Step, StepsWanted
from tests.protocols.tasks.handlers import Handler, call
from tests.protocols.tasks.mesh import hanging, raw, skill, spec
from tests.protocols.tasks.mesh_with_custody import MeshWithCustody
from tests.protocols.tasks.test_lying_records import WORDS, changed, go_on, leaves, plain

BOUND = b'{"x-mesh": {"rate": [5, "requests", 1000], "cache_ms": 9000, "reserve": [9, 0, 0, 0]}}'
BUDGET = (100, AMOUNT_LIMIT, AMOUNT_LIMIT, 60_000)
NUMBERS = (0, 0, 1, 2, 3, 40, 1000, 2**40, AMOUNT_LIMIT)


class MeshWithKeys(MeshWithCustody):
    """Handlers hang, and swaps are answered as the ordered log would."""

    def __init__(self):
        super().__init__("a", "b", "c")
        self.values = {}
        for name in self.peers:
            self.start(name, (skill(), 4), (skill("plain", input_schema=BOUND), 4), run=hanging)
        self.run(10 * MILLISECOND_NS)
        self.open()

    def _route(self, peer, event):
        if not isinstance(event, SwapAsked):
            super()._route(peer, event)
            return
        reason = "" if self.values.get(event.key) == event.expected else "changed"
        if not reason:
            self.values[event.key] = event.wanted
        time_ms = self.clock().wall_ns // MILLISECOND_NS
        answer = SwapAnswered(event.request, reason, self.values.get(event.key), time_ms)
        self.after(5 * MILLISECOND_NS, lambda: peer.command(answer))

    def begin(self, name="echo", value=1, ask=False, principal=""):
        terms = Terms(budget=BUDGET, ask=ask, repeats=2)
        self["a"].submit(spec(name, value, terms=terms, principal=principal))
        self.run(100 * MILLISECOND_NS)
        return Handler(self, self["a"], self["a"].accepted[-1])

    def say(self, handler, number, body):
        step = Step("-", SPEND if isinstance(body, Report) else LIMIT, "name", raw(body))
        self["a"].receive(handler.peer, StepsWanted(handler.task, 1, number, (step,)))
        self.run(20 * MILLISECOND_NS)


FIRST, SECOND = Report(1, NOTHING, (1,), only(0, 90)), Report(2, NOTHING, (1, 2), only(0, 80))


@pytest.mark.parametrize(
    "reports",
    [
        (FIRST, SECOND, Report(3, NOTHING, (1,)), Report(4, only(0, 1), ())),
        (FIRST, Report(2, only(0, 1), ()), FIRST),
    ],
    ids=["given up while it waits", "sent again after it was settled"],
)
def test_a_reservation_that_is_closed_is_not_made(reports):
    made = MeshWithKeys()
    handler = made.begin(principal="acme")
    for report in reports:
        made.say(handler, report.number, report)
    made.run(SECOND_NS)
    balance = msgspec.msgpack.decode(made.values["mesh/budgets/acme"])
    assert (balance["spent"][0], balance["held"][0]) == (1, 0)


@pytest.mark.parametrize("seed", range(6))
def test_nothing_that_an_attempt_says_breaks_its_custodian(seed):
    rng, made = random.Random(seed), MeshWithKeys()
    handlers = [
        made.begin(rng.choice(("echo", "plain")), each, each > 1, "acme" * (each % 2))
        for each in range(4)
    ]

    def four():
        return tuple(rng.choices(NUMBERS[: 4 + seed], k=4))

    for number in range(1, 150):
        body = Report(number, four(), (*four(), number), rng.choice((None, four())))
        if rng.random() < 0.5:
            most, window_ms, amount, unused_ms = four()
            body = TurnWanted(Rate(most, "tokens", window_ms), amount, unused_ms)
        made.say(rng.choice(handlers), rng.choice((number, 1)), body)  # checks all invariants
    made.run(12 * SECOND_NS)
    assert made["a"].view(made.begin().task).state == "running"


@pytest.fixture(scope="module")
def logs():
    """What a custodian wrote of tasks with all bounds, step by step and as a snapshot."""
    made = MeshWithKeys()
    schedule = {"name": "s", "cron": "* * * * * *", "skill": "echo", "input": 1}
    made["a"].submit(spec("mesh.schedule", schedule), spec(terms=Terms(delay_ms=3000)))
    for handler in (made.begin(principal="acme"), made.begin("plain", ask=True)):
        made.say(handler, 1, FIRST)
        made["a"].receive(handler.peer, StepsWanted(handler.task, 1, 2, (call("1", 2, "plain"),)))
    made.run(SECOND_NS)
    written = []
    for _ in range(2):
        counted = made.shards[made["a"].id].counted
        written.append(plain([record for data in counted for record in records_of(data)]))
        made.show("a")
        made.run(20 * MILLISECOND_NS)
    assert "tasks.accounts" in leaves(written)
    return written


@pytest.mark.parametrize("seed", range(20))
def test_a_successor_goes_on_whatever_is_changed_in_bounds_and_accounts(seed, logs):
    rng, records = random.Random(seed), logs[seed % 2]
    words = [*WORDS, *NUMBERS, *leaves(records)]
    for _ in range(rng.choice((1, 3, 12))):
        records = changed(records, rng, words)
    go_on(records)
