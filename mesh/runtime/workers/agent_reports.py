"""Tracks the prices and the health that local workers report for their agents.

A price holds for as long as its worker has stated, so a worker that falls silent does not bind the
peer for ever. If several local workers price one skill, each is a seller. Slots that are bought
without naming a seller have the worst of their prices, as any of them may serve.

While a handler gives no price, or its worker is being replaced, the price is *unknown*. The skill
then bids from measurements, but gets no task whose caller has set a limit.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any

import trio
from msgspec.structs import replace

from mesh.local.messages import Health, Price, Register, SkillPrice
from mesh.runtime.driver import CommandSink
from mesh.runtime.ticks import next_tick
from mesh.runtime.workers.attempts import WorkerLink
from mesh.runtime.workers.hosted_skills import HostedSkills, Key
from protocols.auction.commands import PricedSlots, SetPrice, priced_slots
from protocols.errors import Refused
from protocols.signals import SKILLS_LIMIT
from protocols.wire import fitted

PRICES_LIMIT = SKILLS_LIMIT
"""Skills that one message may price. A peer hosts no more than that."""
VALID_LEAST_MS, VALID_MOST_MS = 100, 2 * 3600 * 1000
REASON_LIMIT = 512
LOOK_S = 1.0


class _Priced:
    """What one agent of one worker asks."""

    def __init__(self) -> None:
        self.prices: dict[Key, SkillPrice] = {}
        self.holds_until = 0.0
        self.skills: tuple[Key, ...] = ()
        self.fault = ""


class AgentReports:
    """Tracks the prices and the health that this peer's agents report, and tells the core.

    Args:
        driver: Takes the command `SetPrice`.
        skills: Is told which agents cannot work.
        show: Logs an event.
        declare: Tells the core which skills this peer can run, if that has changed.
    """

    def __init__(
        self,
        driver: CommandSink,
        skills: HostedSkills[WorkerLink],
        show: Callable[[dict[str, Any]], None],
        declare: Callable[[], None],
    ) -> None:
        self._driver = driver
        self._skills = skills
        self._show = show
        self._declare = declare
        self._priced: dict[tuple[WorkerLink, str], _Priced] = {}
        self._told: dict[Key, SetPrice] = {}
        self._orphans: list[Key] = []
        """The priced skills whose worker has gone, and which no other has registered since."""

    def heard(self, worker: WorkerLink, message: Price | Health) -> None:
        """Apply a worker's report of an agent's prices or health."""
        if isinstance(message, Price):
            self._price(worker, message)
        else:
            self._health(worker, message)

    def registered(self, worker: WorkerLink, message: Register) -> None:
        """Record the skills of an agent that states prices, and give its prices to the core.

        Its first price arrives before its registration.
        """
        skills = tuple((skill.name, skill.version) for skill in message.skills[:PRICES_LIMIT])
        if (priced := self._priced.get((worker, message.agent))) is not None:
            priced.skills = skills
        self._orphans = [key for key in self._orphans if key not in skills]
        if not message.more:
            self.tell()

    def left(self, worker: WorkerLink) -> None:
        """Withdraw the prices of a worker that has gone."""
        gone = [key for key in self._priced if key[0] is worker]
        for key in gone:
            lost = [each for each in self._priced.pop(key).skills if not self._skills.links(*each)]
            self._orphans = [*self._orphans, *lost][-PRICES_LIMIT:]
        if gone:
            self.tell()

    async def run(self) -> None:
        """Expire the prices that workers have not repeated in time, until cancelled."""
        while True:
            await next_tick(LOOK_S)
            now = trio.current_time()
            for (_, agent), priced in self._priced.items():
                if priced.prices and now >= priced.holds_until:
                    priced.prices = {}
                    self._failed(agent, priced, "its worker has stopped reporting prices")
            self.tell()

    def _health(self, worker: WorkerLink, message: Health) -> None:
        reason = message.sick[:REASON_LIMIT]
        before = self._skills.ail(worker, worker.process, message.agent, reason)
        if bool(reason) != bool(before):
            word = "agent.sick" if reason else "agent.well"
            event: dict[str, Any] = {"event": word, "agent": message.agent}
            self._show({**event, "reason": reason} if reason else event)
            self._declare()

    def _price(self, worker: WorkerLink, message: Price) -> None:
        priced = self._priced.setdefault((worker, message.agent), _Priced())
        priced.holds_until = trio.current_time() + valid_s(message)
        prices = message.prices[:PRICES_LIMIT] if not message.fault else []
        before, priced.prices = priced.prices, {(it.name, it.version): it for it in prices}
        if message.fault:
            self._failed(message.agent, priced, message.fault[:REASON_LIMIT])
        elif priced.fault:
            priced.fault = ""
            self._show({"event": "agent.bid-restored", "agent": message.agent})
        self.tell({*before, *priced.prices, *priced.skills})

    def _failed(self, agent: str, priced: _Priced, reason: str) -> None:
        """Told once for each time that an agent has no price, whatever the reasons."""
        if not priced.fault:
            self._show({"event": "agent.bid-failed", "agent": agent, "reason": reason})
        priced.fault = reason

    def tell(self, only: set[Key] | None = None) -> None:
        """Give the core the agents' prices that have changed, for all skills or those in `only`."""
        asked = {key: SetPrice(*key, is_unknown=True) for key in self._orphans}
        for (_, agent), priced in self._priced.items():
            if (
                only is not None
                and only.isdisjoint(priced.skills)
                and only.isdisjoint(priced.prices)
            ):
                continue
            for key in dict.fromkeys((*priced.prices, *priced.skills)):
                asked[key] = _dearer(asked.get(key), _command(key, priced.prices.get(key), agent))
        asked = asked if only is None else {key: it for key, it in asked.items() if key in only}
        stale = self._told.keys() - asked.keys()
        for key in sorted(stale if only is None else stale & only):
            del self._told[key]
            self._driver.submit(SetPrice(*key))
        for key, worst in asked.items():
            command = replace(worst, sellers=self._sellers(key))
            if self._told.get(key) != command:
                try:
                    self._driver.submit(command)
                except Refused as refused:
                    event = {"event": "agent.bid-refused", "skill": key[0], "version": key[1]}
                    self._show({**event, "reason": refused.message})
                self._told[key] = command

    def _sellers(self, key: Key) -> tuple[PricedSlots, ...]:
        """Return the price of each worker that has a skill, unless there is only one."""
        asked: dict[str, SetPrice] = {}
        slots: Counter[str] = Counter()
        for name, agent, link, count in self._skills.sellers(key):
            price = SetPrice(*key, agent=agent, is_unknown=link is None)
            if link is not None and (priced := self._priced.get((link, agent))):
                price = _command(key, priced.prices.get(key), agent)
            asked[name] = _dearer(asked.get(name), price)
            slots[name] += count
        sellers = [
            replace(
                priced_slots(slots[name], it),
                name=name,
                title=fitted(it.agent),
                is_unknown=it.is_unknown,
            )
            for name, it in asked.items()
        ]
        return tuple(sorted(sellers, key=lambda it: it.score)) if len(sellers) > 1 else ()


def valid_s(message: Price) -> float:
    """Return for how many seconds reported prices hold."""
    return min(max(message.valid_ms, VALID_LEAST_MS), VALID_MOST_MS) / 1000


def _command(key: Key, price: SkillPrice | None, agent: str) -> SetPrice:
    if price is None:
        return SetPrice(*key, agent=agent, is_unknown=True)
    numbers = (price.duration_us, price.cost, price.confidence)
    return SetPrice(*key, *numbers, agent, usd=price.usd, category=price.category)


def _dearer(one: SetPrice | None, other: SetPrice) -> SetPrice:
    if one is None:
        return other
    return SetPrice(
        one.skill,
        one.version,
        max(one.duration_us, other.duration_us),
        max(one.cost, other.cost),
        min(one.confidence, other.confidence),
        one.agent if one.agent == other.agent else "",
        one.is_unknown or other.is_unknown,
        usd=max(one.usd, other.usd),
        category=one.category,
    )
