"""Whatever members say, no machine breaks."""

import random
from typing import Any

import pytest
from msgspec import inspect

from protocols import features
from protocols.errors import Malformed
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, messages
from protocols.wire import BULK_LIMIT, encode
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask, call, note
from tests.support.tasks.mesh import CODEC, Mesh, echo, raw, spec


class Liar:
    """Makes messages up from what it knows: ids of tasks and peers, places, kinds, statuses."""

    def __init__(self, rng: random.Random, made: Mesh) -> None:
        self.rng = rng
        self.made = made
        self.texts = ["", "1", "2", "echo", "flow", "ok", "failed", "away", "anew", "spent", "done"]
        self.texts += ["open", "later", "running", "cancelled", "call", "note", "ask", "busy"]

    def learn(self) -> None:
        for peer in self.made.up():
            self.texts += [task for event in peer.events for task in getattr(event, "tasks", ())
                           if isinstance(task, str)]  # fmt: skip
        self.texts = list(dict.fromkeys(self.texts))[-300:]

    def make(self, kind: inspect.Type) -> Any:
        rng = self.rng
        match kind:
            case inspect.StructType(cls=cls, fields=fields):
                if cls is messages.Step:
                    return rng.choice((call("1"), note("2"), ask("3"), call("4", key="k")))
                return cls(*[self.make(field.type) for field in fields])
            case inspect.VarTupleType(item_type=item):
                return tuple(self.make(item) for _ in range(rng.choice((0, 1, 1, 2, 5))))
            case inspect.TupleType(item_types=items):
                return tuple(map(self.make, items))
            case inspect.UnionType(types=types):
                return self.make(rng.choice(types))
            case inspect.BytesType(min_length=least, max_length=most):
                peer = rng.choice(list(self.made.by_id))
                return peer[: min(32, most or 32)].ljust(least or 0, b"x")
            case inspect.IntType():
                return rng.choice((0, 1, 1, 2, 3, 5, 1 << 32, (1 << 32) + 1))
            case inspect.StrType(min_length=least, max_length=most):
                fit = [t for t in self.texts if (least or 0) <= len(t) <= (most or 64)]
                return rng.choice(fit)
            case inspect.BoolType():
                return rng.random() < 0.5
            case inspect.NoneType():
                return None
        return raw(rng.choice((None, 1, "x", ["1"], {"a": 1})))  # `msgspec.Raw`


@pytest.mark.parametrize("seed", range(2))
def test_no_message_breaks_a_machine(seed: int) -> None:
    rng = random.Random(seed)
    made = founded(echo(200 * MILLISECOND_NS), workers="abcd", partitions=2, seed=seed)
    liar = Liar(rng, made)
    kinds = [inspect.type_info(kind) for kind in features.KINDS]
    for count in range(1000):
        if count % 100 == 0:
            for name in "abc":
                if made[name].machine is not None:
                    made.offer(name, spec(), spec("flow"), spec(key=f"k{count}", exclusive="e"))
            made.run(rng.choice((1, 50, 1500)) * MILLISECOND_NS)
            liar.learn()
        if count == 400:
            made.crash("a")
            made.run(3 * SECOND_NS)
        message = liar.make(rng.choice(kinds))
        try:
            message = CODEC.decode(encode(message), BULK_LIMIT)
        except Malformed:
            continue
        target = made[rng.choice("bcd")]
        sender = made[rng.choice("abcd")]
        target.receive(sender, message)  # checks all invariants, too
    made["b"].command(commands.ListQuestions(1))
    made.run(5 * SECOND_NS)
