"""What the users of the mesh do: submit a task and follow it to its end, publish, or write."""

import random
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from tests.verification.torture.agents import LAST_MESSAGE, MAX_COST, PRICE_TOKENS
from tests.verification.torture.clients import Clients
from tests.verification.torture.cluster import Cluster
from tests.verification.torture.history import ENDED, Operation, Request
from tests.verification.torture.host import Host

# fmt: off
KINDS = {
    # kind:      (weight, skill)
    "work":      (14, "work"),
    "keyless":   (10, "work"),
    "call":      (6, "work"),
    "delayed":   (6, "work"),
    "order":     (12, "order"),
    "awaited":   (6, "order"),
    "shared":    (12, "order"),
    "rivals":    (4, "work"),
    "question":  (6, "question"),
    "mailbox":   (6, "mailbox"),
    "budget":    (4, "spend"),
    "principal": (6, "pay"),
    "limited":   (4, "limited"),
    "turn":      (6, "add"),
    "bare-turn": (6, "add"),
    "bump":      (8, "bump"),
    "visit":     (6, "visit"),
    "query":     (8, "query"),
    "announce":  (4, "announce"),
    "publish":   (5, ""),
    "quoted":    (8, "advise"),
    "crowded":   (10, "crowded"),
    "note":      (12, ""),
    "level":     (3, ""),
}
# fmt: on
AT_SEVERAL_PEERS = ("shared", "rivals")
"""Their key is submitted at three peers at once; rivals also differ in their inputs."""
AWAITED = ("call", "awaited")
KEYLESS = ("keyless", "bare-turn", "query", *AWAITED)
KEYS = ("a", "b", "c")
"""Those of the counters, the events and the concurrency limit."""
BUDGET_TOKENS = 3 * PRICE_TOKENS
PRINCIPAL_S = 60
"""How long one principal is used before the next one."""


class User:
    """Carries out one operation.

    Attributes:
        task: the task's id, once a submission was acknowledged.
        has_ended: whether a peer has told the task's end.
    """

    def __init__(
        self,
        kind: str,
        number: int,
        rng: random.Random,
        cluster: Cluster,
        clients: Clients,
        in_parallel: Callable[..., None],
    ) -> None:
        self.task, self.has_ended = "", False
        self._rng, self._cluster, self._clients = rng, cluster, clients
        self._in_parallel = in_parallel
        self._skill = KINDS[kind][1]
        name, now = f"{kind}-{number}", time.time()
        self.operation = Operation(name, kind, now, kind not in KEYLESS, kind in AWAITED)
        self._inputs: dict[str, Any] = {}
        self._options: dict[str, Any] = {"key": name} if self.operation.keyed else {}
        if self._skill in ("work", "order"):
            self._inputs["seconds"] = rng.choice([0, 0, 0.3, 2, 6])
        if self._skill in ("add", "bump", "visit", "query"):
            self.operation.counter = self._inputs["counter"] = rng.choice(KEYS)
        if kind in ("announce", "publish"):
            self._inputs["key"] = rng.choice(KEYS)
        if kind == "crowded":
            self._inputs["key"] = rng.choices(KEYS, (8, 1, 1))[0]
        if kind == "quoted":
            self._options["max_cost"] = MAX_COST
        if kind == "delayed":
            self.operation.delay = self._options["delay"] = rng.choice([2, 10, 20])
        if kind in ("budget", "principal"):
            self.operation.account, self.operation.budget = name, BUDGET_TOKENS
            self._options["budget"] = {"tokens": BUDGET_TOKENS}
        if kind == "principal":
            self.operation.account = self._options["principal"] = f"p{int(now) // PRINCIPAL_S}"

    def drop_key(self) -> None:
        """Makes this an operation without a caller's key, before it has started."""
        self.operation.keyed = False
        del self._options["key"]

    def run(self) -> None:
        """Submits anywhere, does what the task waits for, and follows it."""
        if self.operation.kind in AT_SEVERAL_PEERS:
            self._submit_at_several_peers()
        elif self.operation.kind == "publish":
            self._publish()
        elif self.operation.kind == "note":
            self._write(
                self._rng.choices(("plain", "urgent", "brief", "delete"), (4, 2, 1, 1), k=4)
            )
        elif self.operation.kind == "level":
            self._write(["raise"] * 4)
        else:
            self._submit_until_decided()
        self.follow()

    def submit(self, host: Host, **inputs: str) -> Request | None:
        """Submits once. The client of an awaited task may move on to the other hosts."""
        others = self._cluster.having("up") if self.operation.awaited else []
        hosts = list(dict.fromkeys([host, *others]))
        inputs = self._inputs | inputs
        request = self._clients.submit(hosts, self.operation, self._skill, inputs, self._options)
        if request and request.outcome == "ok":
            self.task, self._inputs = request.task, inputs
            self.has_ended |= self.operation.awaited
        return request

    def read(self, host: Host) -> Request | None:
        return self._note_end(self._clients.read(host, self.operation, self.task))

    def follow(self) -> None:
        """Brings an acknowledged task to its end, asking a random peer each time."""
        if not self.task:
            return
        if self._skill == "question":
            self._answer()
        if self._skill == "mailbox":
            self._send_messages()
        for host in self._hosts():
            if self.has_ended:
                return
            if self._rng.random() < 0.3:
                self._note_end(self._clients.wait(host, self.operation, self.task))
            else:
                self.read(host)

    def revisit(self) -> None:
        """Submits an old key again at a random peer, and reads its task there."""
        host = next(self._hosts())
        self.submit(host)
        self.read(host)

    def _note_end(self, request: Request | None) -> Request | None:
        self.has_ended |= request is not None and request.state in ENDED
        return request

    def _hosts(self) -> Iterator[Host]:
        """Random hosts for ever, with growing pauses. A paused peer is asked like any other."""
        pause_s = 0.3
        while True:
            if hosts := self._cluster.having("up", "paused"):
                yield self._rng.choice(hosts)
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.5, 4.0)

    def _submit_until_decided(self) -> None:
        """Retries a key whose outcome is unknown. A refusal often stays, to see that it is true."""
        may_give_up = self._rng.random() < 0.5
        for host in self._hosts():
            request = self.submit(host)
            if request is None:
                continue
            if self.task or not self.operation.keyed:
                return
            may_give_up &= request.outcome == "refused"
            if may_give_up:
                return

    def _submit_at_several_peers(self) -> None:
        hosts = self._cluster.having("up", "paused")
        hosts = self._rng.sample(hosts, min(3, len(hosts)))
        together = threading.Barrier(len(hosts) or 1)

        def submit(host: Host) -> None:
            together.wait()
            self.submit(host, **({"value": host.name} if self.operation.kind == "rivals" else {}))

        self._in_parallel(self.operation.name, submit, hosts)

    def _publish(self) -> None:
        """Publishes three events in turn. The second is sent twice, and the last is not retried."""
        for number in (1, 2, 2, 3):
            name = f"{self.operation.name}/{number}"
            for host in self._hosts():
                request = self._clients.publish(host, self.operation, name, self._inputs["key"])
                if request and (request.outcome == "ok" or number == 3):
                    break
        self.has_ended = True

    def _write(self, kinds: list[str]) -> None:
        """Writes one key at random peers, both during its reactions and long after them."""
        for number, kind in enumerate(kinds, 1):
            time.sleep(self._rng.choice((0, 0, 0.3, 2, 10)))
            for host in self._hosts():
                name, durable = f"{kind}-{number}", number == len(kinds)
                if self._clients.write(host, self.operation, name, durable):
                    break
        self.has_ended = True

    def _answer(self) -> None:
        """Two people answer at once at random peers, until the question is closed."""
        replies: list[Request | None] = []
        for turn, host in enumerate(self._hosts()):
            question = self._clients.find_question(host, self.operation)
            if question is None:
                self.read(host)
            else:

                def answer(value: str, question: str = question) -> None:
                    at = next(self._hosts())
                    replies.append(self._clients.answer(at, self.operation, question, value))

                self._in_parallel(self.operation.name, answer, [f"yes-{turn}", f"no-{turn}"])
            if self.has_ended or any(reply and reply.outcome == "ok" for reply in replies):
                return

    def _send_messages(self) -> None:
        """Sends messages once each without a key, and others with a key until they are taken."""
        for value in ("keyed-1", "plain-2", "keyed-3", "plain-4", LAST_MESSAGE):
            keyed = not value.startswith("plain")
            sends_left = 2 if value == "keyed-3" else 1
            for host in self._hosts():
                request = self._clients.send(host, self.operation, self.task, value, keyed)
                if request is None:
                    continue
                if request.error == "Ended":
                    return
                sends_left -= request.outcome == "ok" or not keyed
                if not sends_left:
                    break
