"""Reports that come late or twice, and messages and rows that are made up."""

import random

import msgspec
import pytest

from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.bounds import NOTHING, BookingWanted, Rate, Report, Terms, only
from protocols.tasks.messages import LIMIT, SPEND, Step, StepsWanted
from tests.support.tasks.corrupt_values import WORDS, changed, go_on, leaves
from tests.support.tasks.handlers import Handler, call
from tests.support.tasks.mesh import Mesh, hanging, raw, skill, spec

BOUND = b'{"x-mesh": {"rate": [5, "requests", 1000], "cache_ms": 9000, "reserve": [9, 0, 0, 0]}}'
BUDGET = (100, AMOUNT_LIMIT, AMOUNT_LIMIT, 60_000)
NUMBERS = (0, 0, 1, 2, 3, 40, 1000, 2**40, AMOUNT_LIMIT)


class MeshWithBounds(Mesh):
    """Handlers hang at `w`, and `a` leads the only partition."""

    def __init__(self):
        super().__init__("a", "b", "c", "w", founders="abc")
        hosted = (skill(), 4), (skill("plain", input_schema=BOUND), 4)
        for name in self.peers:
            self.start(name, *(hosted if name == "w" else ()), run=hanging)
        self.lead("a")
        self.run(50 * MILLISECOND_NS)

    def balance(self):
        """Return the tokens that acme has spent and reserved."""
        balance = msgspec.msgpack.decode(self.rows()[b"r/mesh/budgets/acme"])
        return balance["spent"][0], balance["held"][0]

    def begin(self, name="echo", value=1, ask=False, principal=""):
        terms = Terms(budget=BUDGET, ask=ask, repeats=2)
        (task,) = self.submit("a", spec(name, value, terms=terms, principal=principal))
        self.run(100 * MILLISECOND_NS)
        return Handler(self, self["a"], task)

    def say(self, handler, number, body):
        handler.leader = self.leader()
        step = Step("-", SPEND if isinstance(body, Report) else LIMIT, "name", raw(body))
        handler.leader.receive(handler.peer, StepsWanted(handler.task, 1, number, (step,)))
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
    made = MeshWithBounds()
    handler = made.begin(principal="acme")
    for report in reports:
        made.say(handler, report.number, report)
    made.run(SECOND_NS)
    assert made.balance() == (1, 0)


def test_a_settlement_whose_commit_is_lost_is_not_given_back_twice():
    made = MeshWithBounds()
    handlers = [made.begin(value=each, principal="acme") for each in (1, 2)]
    for handler in handlers:
        made.say(handler, 1, Report(1, NOTHING, (1,), only(0, 40)))
        made.run(100 * MILLISECOND_NS)
    assert made.balance() == (0, 80)
    made.isolate("a", is_noticed=False)
    made.say(handlers[0], 2, Report(2, only(0, 10), ()))
    made.run(6 * SECOND_NS)
    made.heal()
    made.run(6 * SECOND_NS)
    assert made.leader() is not made["a"]
    assert made.balance() == (0, 80)
    made.say(handlers[0], 2, Report(2, only(0, 10), ()))
    made.run(SECOND_NS)
    assert made.balance() == (10, 40)


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.sweep(1)
def test_nothing_that_an_attempt_says_breaks_its_leader(seed):
    rng, made = random.Random(seed), MeshWithBounds()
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
            body = BookingWanted(Rate(most, "tokens", window_ms), amount, unused_ms)
        made.say(rng.choice(handlers), rng.choice((number, 1)), body)  # checks all invariants
    made.run(12 * SECOND_NS)
    assert made.view(made.begin().task).state == "running"


@pytest.fixture(scope="module")
def rows():
    """The decoded rows of a partition with tasks that have all bounds, and with registers."""
    made = MeshWithBounds()
    schedule = {"name": "s", "cron": "* * * * * *", "skill": "echo", "input": 1}
    made.submit("a", spec("mesh.schedule", schedule), spec(terms=Terms(delay_ms=3000)))
    for handler in (made.begin(principal="acme"), made.begin("plain", ask=True)):
        made.say(handler, 1, FIRST)
        made["a"].receive(handler.peer, StepsWanted(handler.task, 1, 2, (call("1", 2, "plain"),)))
    made.run(SECOND_NS)
    found = made.rows()
    assert {b"r/mesh/budgets/acme", b"r/mesh/schedules/s", b"r/clock"} <= set(found)
    return {key: msgspec.msgpack.decode(value) for key, value in found.items()}


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.sweep(4)
def test_a_new_leader_goes_on_whatever_is_changed_in_bounds_and_accounts(seed, rows):
    rng, rows = random.Random(seed), dict(rows)
    words = [*WORDS, *NUMBERS, *leaves(list(rows.values()))]
    tasks = [key for key in rows if key.startswith(b"t/")]
    for _ in range(rng.choice((1, 3, 12))):
        key = rng.choice(rng.choice((tasks, tasks, list(rows))))
        rows[key] = changed(rows[key], rng, words)
    go_on(rows)
