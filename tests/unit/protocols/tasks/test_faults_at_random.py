"""Peers crash, pause, are cut off and hand over at random. What was accepted ends exactly once."""

import random

import msgspec
import pytest

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.routing.result_watches import CLIENTS, LEFT
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import echo, skill, spec
from tests.support.tasks.scripts import Scripts

FOUNDERS = "abc"
NAMES = "abcde"
PARTITIONS = 3
HOSTED = [(one, 20) for one in (skill(retries=9), skill("plain", retries=9))]


def sums(value):
    """Call two children at once, one of them under a key that other runs share, then a third."""
    shared = value // 6
    both = yield [spec(value=value), spec(value=shared, key=f"shared-{shared}")]
    last = yield [spec(value=both[0] + both[1], exclusive="sums" if value % 5 == 0 else None)]
    return last[0]


class History:
    """Draws what happens, and checks what clients are told against the guarantees."""

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.made = made = founded(workers=NAMES, hosted=HOSTED, partitions=PARTITIONS, seed=seed)
        duration_ns = self.rng.choice((5, 300)) * MILLISECOND_NS
        made.run_with(Scripts(made, echo(duration_ns), plain=sums).run)
        made.loss, made.duplication = seed % 3 / 100, seed % 2 / 50
        made.listeners.append(self.hear)
        self.submitted = {}
        """By request: the expected result, and whether it is an awaited call with a drawn key."""
        self.keyed = []
        self.accepted = {}
        """The expected result of each task that was acknowledged and has to survive."""
        self.calls = []
        """The peer, its boot, the task and the expected result of each acknowledged submission."""
        self.ends = {}
        self.lookups = set()

    def hear(self, peer, event):
        match event:
            case events.TasksAccepted() | events.ChildrenAccepted() if (
                event.request in self.submitted
            ):
                expected, is_call = self.submitted.pop(event.request)
                (task,) = event.tasks
                self.calls.append((peer, peer.boot, task, expected))
                if not is_call:
                    self.accepted[task] = expected
            case events.TasksSettled(settled) | events.ChildrenSettled(settled):
                for end in settled:
                    if end.error_kind == LEFT and event.leader != CLIENTS:
                        continue  # This only ends the wait of an attempt that has ended.
                    _, known = self.ends.setdefault(end.task, (self.made.now, end))
                    assert (end.state, end.value) == (known.state, known.value), (known, end)
            case events.TaskLookedUp(request, view) if request in self.lookups:
                assert view is not None or event.unavailable, "an acknowledged task is unknown"

    def submit(self, name):
        rng, made = self.rng, self.made
        value, skill_name = made.request, rng.choice(("echo", "plain"))
        kind = rng.choice(("none", "caller", "repeated", "drawn", "call", "local"))
        if kind == "repeated" and self.keyed:
            given = rng.choice(self.keyed)
        elif kind in ("caller", "repeated"):
            given = spec(skill_name, value, key=f"key-{value}")
            self.keyed.append(given)
        else:
            key = "" if kind == "none" else made.drawn_key(name, kind == "local")
            given = spec(skill_name, value, key=key)
        value = msgspec.msgpack.decode(given.input)
        expected = value + value // 6 if given.skill == "plain" else value
        self.submitted[made.request + 1] = (expected, kind == "call")
        try:
            made.offer(name, given, is_awaited=kind == "call", is_local=kind == "local")
        except Refused:
            del self.submitted[made.request]

    def draw(self):
        rng, made = self.rng, self.made
        awake = [peer.name for peer in made.up() if peer.postponed is None]
        name, what = rng.choice(awake), rng.random()
        if what < 0.5:
            self.submit(name)
        elif what < 0.6 and self.accepted:
            self.lookups.add(made.request + 1)
            made.send(name, commands.LookUpTask, rng.choice(list(self.accepted)))
        elif what < 0.7:
            made.transfer(rng.randrange(PARTITIONS), rng.choice(FOUNDERS))
        elif what < 0.85 and len(awake) > 3:
            fault = rng.choice((made.crash, made.pause, made.isolate))
            fault(name, is_noticed=rng.random() < 0.7)
        else:
            self.repair(rng.choice(NAMES))

    def repair(self, name):
        made = self.made
        if made[name].machine is None:
            made.start(name)
        elif made[name].postponed is not None:
            made.resume(name)
        else:
            made.heal()


def live(seed):
    history = History(seed)
    made = history.made
    for _ in range(80):
        history.draw()
        made.run(history.rng.choice((0, 1, 3, 10, 100, 1500)) * MILLISECOND_NS)
    made.loss = 0.0
    for name in NAMES * 2:
        history.repair(name)
    made.elect()
    made.run(15 * SECOND_NS)
    made.run_until(
        lambda: not any(peer.tasks.kept_undecided or peer.tasks.importing for peer in made.up()),
        300 * SECOND_NS,
    )
    made.run(10 * SECOND_NS)
    return history


@pytest.mark.parametrize(
    "seed", [*range(4), *[pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 18)]]
)
@pytest.mark.sweep(1)
def test_what_was_accepted_ends_once_and_as_it_should(seed):
    history = live(seed)
    made = history.made
    assert len(history.accepted) > 5
    for task, expected in history.accepted.items():
        view = made.view(task)
        assert (view.state, view.partition) == ("done", made.partition_of(task)), view
        assert msgspec.msgpack.decode(view.value) == expected
        assert sum(peer.tasks.view(task) is not None for peer in made.up()) <= 1
    for peer, boot, task, expected in history.calls:
        if peer.boot == boot:
            assert msgspec.msgpack.decode(peer.settled[task].value) == expected
    assert not made.blamed
