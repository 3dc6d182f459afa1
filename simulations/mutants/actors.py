"""Guards of actors, of the channels between partitions, and of topics."""

from typing import Any
from unittest.mock import patch

from protocols.actors.mailboxes import Mailboxes
from protocols.limits.money.budgets import Budgets
from protocols.tasks.bounds import Address
from protocols.tasks.channels import Channels
from protocols.tasks.lifecycle import submission
from protocols.tasks.placement.gate import Gate
from protocols.tasks.rows.actor_rows import ActorRows
from protocols.tasks.state.task import Task
from protocols.topics.led_topics import Topic
from protocols.topics.log import Log
from protocols.topics.subscription import Subscription
from simulations.mutants.patches import Mutant, Patch, Patches, nothing


def _last_in_first_out() -> Patch:
    waiting = ActorRows.waiting

    def newest(self: ActorRows, address: Address, most: int) -> list[str]:
        return waiting(self, address, 1000)[::-1][:most]

    return patch.object(ActorRows, "waiting", newest)


def _stale_redrives() -> Patch:
    note_turn = Gate.note_turn

    def forgetful(self: Gate, task: Task, **changes: Any) -> None:
        note_turn(self, task, **(changes | {"seen": None}))

    return patch.object(Gate, "note_turn", forgetful)


def _unordered_keys() -> Patch:
    return Patches(
        patch.object(Subscription, "_occupy", lambda *_: True),
        # A checker has to notice it, and not only the leader's own assertion.
        patch("protocols.topics.deliveries.Deliveries.check", nothing),
    )


def _dropped_when_held() -> Patch:
    def deaf(self: Subscription, key: str) -> None:
        while self._unhold(key) is not None:
            pass
        self._rows.changes[self._row_of_key(key)] = None

    return patch.object(Subscription, "_pass_on", deaf)


_ACTORS, _TOPICS = ("actors",), ("topics",)

ACTOR_MUTANTS = (
    Mutant("an actor takes its newest call first", _last_in_first_out, _ACTORS),
    Mutant("an actor's redriven turn keeps what it has read", _stale_redrives, _ACTORS),
    Mutant(
        "an actor is never interrupted",
        lambda: patch.object(Mailboxes, "_interrupt", nothing),
        _ACTORS,
    ),
    Mutant(
        "an actor may wait for itself",
        lambda: patch.object(submission, "chain_below", lambda _: ()),
        _ACTORS,
    ),
    Mutant(
        "an actor ignores its caller's budget",
        lambda: patch.object(Budgets, "_ask_caller", nothing),
        _ACTORS,
    ),
    Mutant(
        "an actor's discarded memory stays",
        lambda: patch.object(ActorRows, "discard", nothing),
        _ACTORS,
    ),
    Mutant(
        "an actor's calls stay unsent after a failover",
        lambda: patch.object(Channels, "leadership_started", nothing),
        _ACTORS,
    ),
    Mutant("a topic forgets its ids", lambda: patch.object(Log, "find", nothing), _TOPICS),
    Mutant("a topic ignores keys", _unordered_keys, _TOPICS),
    Mutant("a topic drops the events behind a busy key", _dropped_when_held, _TOPICS),
    Mutant(
        "a topic deletes the events that a subscription lacks",
        lambda: patch.object(Topic, "kept_for", lambda _: []),
        _TOPICS,
    ),
)
