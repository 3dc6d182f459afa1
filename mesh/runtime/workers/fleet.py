"""The remote workers that are attached to one peer: what they offer, and which one gets a job.

The workers that have the same labels form a *group* for each of their skills. The core knows only
groups, so a worker that joins or leaves an existing group changes nothing that other peers know.
The auction chooses a job's group, and its worker too if that was chosen for its price. Otherwise
this module chooses the cheapest free worker in the group.

There is no I/O here and no clock, so the simulator runs this code too.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator
from typing import Generic, TypeVar
from zlib import crc32

import msgspec

from mesh.definitions.selection import selection_in
from mesh.local.messages import Health, LocalJob, Price, Register, SkillDeclaration
from mesh.local.values.schema_keywords import is_same_type
from mesh.runtime.workers.agent_reports import PRICES_LIMIT, REASON_LIMIT, valid_s
from mesh.runtime.workers.hosted_skills import (
    GroupKey,
    Key,
    MeshExcess,
    SkillConflict,
    checked_spec,
    excess_in,
    quote_terms,
    refuse_clash,
)
from protocols.auction.commands import PricedSlots, SetGroupPrices, priced_slots
from protocols.errors import Refused
from protocols.quotes import MARK, remote_group
from protocols.signals import (
    AGENTS_LIMIT,
    LABEL_LIMIT,
    LABELS_LIMIT,
    NO_PRICE,
    SKILLS_LIMIT,
    Labels,
    QuoteTerms,
)
from protocols.sources import is_restricted
from protocols.tasks.commands import HostSkills
from protocols.tasks.rosters import WorkerRow
from protocols.tasks.skill_specs import PlainAgent, SkillSpec, SlotGroup, agent_in, as_advertised
from protocols.wire import NAME_LIMIT

SLOTS_LIMIT = 65_536
"""The most slots that one worker has for one skill."""

L = TypeVar("L")


class _Slots(Generic[L]):
    """One worker's slots for one skill. `busy` has the numbers of the jobs that are not parked."""

    def __init__(self, link: L, agent: str, spec: SkillSpec, skill: SkillDeclaration) -> None:
        self.link = link
        self.agent = agent
        self.spec = spec
        self.advertised = as_advertised(spec, agent, skill.stated_retries, skill.siblings)
        self.key = (spec.name, spec.version)
        self.count = min(max(skill.slots, 1), SLOTS_LIMIT)
        self.price = PricedSlots(self.count)
        self.busy: set[int] = set()
        self.quote: QuoteTerms | None = None
        self.is_blocked = False

    def rank(self, agents: tuple[str, ...]) -> tuple[bool, int, bool, float]:
        """Return a key that prefers free slots, cheap ones, the first of `agents`, and low load."""
        load, is_other = len(self.busy) / self.count, agents[:1] != (self.agent,)
        return load >= 1, 0 if load >= 1 else self.price.score, is_other, load


class _Worker(Generic[L]):
    def __init__(self, name: str, seller: str, source: bytes) -> None:
        self.name = name
        self.is_restricted = is_restricted(source)
        self.seller = seller
        """Its short name in price lists, which no other worker here has."""
        self.bidders: set[str] = set()
        """Its agents that have a bid handler."""
        self.code = ""
        self.labels: Labels = ()
        self.skills: dict[tuple[str, ...], _Slots[L]] = {}
        """By skill and version, and also by agent if that quotes."""
        self.names: set[Key] = set()
        self.agents: set[str] = set()
        self.sick: dict[str, str] = {}
        self.prices: dict[str, tuple[float, Price]] = {}
        """By agent, when its prices expire, and its report."""
        self.state = "starting"

    def apply_prices(self) -> None:
        asked = {(p.name, p.version): p for _, said in self.prices.values() for p in said.prices}
        for slots in self.skills.values():
            price = None if slots.quote else asked.get(slots.key)
            slots.price = msgspec.structs.replace(
                PricedSlots(slots.count) if price is None else priced_slots(slots.count, price),
                name=self.seller,
                title=f"{slots.agent} on {self.name}"[:NAME_LIMIT],
                is_unknown=price is None and not slots.quote and slots.agent in self.bidders,
            )


class Fleet(Generic[L]):
    """The remote workers of one peer. `L` is a worker's link."""

    def __init__(self, mesh_excess: MeshExcess = lambda command: "") -> None:
        self._mesh_excess = mesh_excess
        self._workers: dict[L, _Worker[L]] = {}
        self._groups: dict[GroupKey, list[_Slots[L]]] = {}
        """The healthy workers of each group. A group stays while it has only unhealthy ones."""
        self._specs: dict[Key, SkillSpec] = {}
        """Each skill as the newest worker declares it."""
        self._quotes: dict[GroupKey, QuoteTerms] = {}
        self._agents: dict[tuple[Key, str, Labels], list[_Slots[L]]] = {}
        """The healthy workers of each agent that has no quote handler."""
        self._jobs: dict[int, _Slots[L]] = {}
        self._told: dict[GroupKey, tuple[PricedSlots, ...]] = {}

    # What workers say.

    def attach(self, link: L, name: str, source: bytes = b"") -> None:
        """Add a worker, which offers nothing until it has registered. `source` names its token."""
        number, taken = crc32(name.encode()), {each.seller for each in self._workers.values()}
        while f"{number:x}" in taken:
            number += 1
        self._workers[link] = _Worker(name[:NAME_LIMIT], f"{number:x}", source)

    def register(self, link: L, message: Register, own: HostSkills) -> None:
        """Add the skills of a remote worker's agent to those that this peer offers.

        `own` is what the peer hosts without remote workers.

        Raises:
            Refused: SkillConflict, or PeerFull. The worker then offers nothing.
        """
        worker = self._workers[link]
        try:
            self._take(link, message, own)
        except SkillConflict as error:
            self.drain(link)
            raise Refused("SkillConflict", str(error)) from None
        if message.more and worker.state != "ready":
            return
        worker.apply_prices()
        if worker.state != "draining":
            worker.state = "ready"
        self._regroup()
        if excess := self._excess(own):
            self.drain(link)
            raise Refused("PeerFull", f"{excess}: attach this worker to another peer")
        if excess := self._mesh_excess(self.added_to(own)):
            self.drain(link)
            raise Refused("SkillConflict", excess)

    def _take(self, link: L, message: Register, own: HostSkills) -> None:
        worker = self._workers[link]
        labels = tuple(sorted({*worker.labels, *message.labels}))
        if any(MARK in label for label in labels):
            raise SkillConflict("a label cannot contain a NUL character")
        if len(labels) > LABELS_LIMIT or any(len(label) > LABEL_LIMIT for label in labels):
            raise SkillConflict(
                f"a worker has at most {LABELS_LIMIT} labels of up to {LABEL_LIMIT} characters"
            )
        worker.names.update([(skill.name, skill.version) for skill in message.skills])
        worker.agents.add(message.agent)
        if len(worker.names) > SKILLS_LIMIT or len(worker.agents) > AGENTS_LIMIT:
            raise SkillConflict(
                f"a worker has at most {SKILLS_LIMIT} skills and {AGENTS_LIMIT} agents"
            )
        known = self._specs | _specs_of(own)
        for skill in message.skills:
            key = (skill.name, skill.version)
            spec = checked_spec(skill, known.get(key))
            # Leaders check results against one schema. Anything else may differ during a rollout.
            if not is_same_type(known.get(key, spec).output_schema, spec.output_schema):
                raise SkillConflict(
                    f"{skill.name}@{skill.version} is already hosted with another type of result: "
                    "give the new one another version"
                )
            _refuse_unrelated(known.get(key, spec), message.agent, spec)
            slots = _Slots(link, message.agent, spec, skill)
            slots.quote = quote_terms(skill)
            worker.skills[(*key, message.agent) if slots.quote else key] = slots
        worker.labels, worker.code = labels, message.code[:NAME_LIMIT]

    def resize(self, link: L, key: Key, agent: str, count: int) -> None:
        """Change a worker's slots for a skill, if it has registered that skill."""
        worker = self._workers[link]
        if slots := worker.skills.get((*key, agent) if agent else key):
            slots.count = count
            worker.apply_prices()

    def report(self, link: L, message: Price | Health, now_s: float) -> bool:
        """Store an agent's prices or health, and return whether that changes what is offered.

        A report may arrive before the agent's skills.
        """
        worker, agent = self._workers[link], message.agent
        if isinstance(message, Health):
            if not (worker.sick.pop(agent, None) or message.sick):
                return False
            if message.sick and len(worker.sick) < AGENTS_LIMIT:
                worker.sick[agent] = message.sick[:REASON_LIMIT]
            self._regroup()
            return True
        _, before = worker.prices.pop(agent, (0, None))
        if len(worker.bidders) < AGENTS_LIMIT:
            worker.bidders.add(agent)
        if not message.fault and len(worker.prices) < AGENTS_LIMIT:
            kept = msgspec.structs.replace(message, prices=message.prices[:PRICES_LIMIT])
            worker.prices[agent] = (now_s + valid_s(message), kept)
        if is_news := message != before and bool(worker.skills):
            worker.apply_prices()
        return is_news

    def set_blocked(self, link: L, skills: frozenset[Key]) -> None:
        """Record for which skills a worker's event loop is blocked, so that jobs avoid the worker.

        They do so only while another worker of its group can run them.
        """
        for key, slots in self._workers[link].skills.items():
            slots.is_blocked = key in skills
        self._regroup()

    def expire_prices(self, now_s: float) -> None:
        """Drop the prices that their workers have not repeated in time."""
        for worker in self._workers.values():
            for agent in [agent for agent, (end, _) in worker.prices.items() if end <= now_s]:
                del worker.prices[agent]
                worker.apply_prices()

    def drain(self, link: L) -> None:
        """Give a worker no more jobs."""
        self._workers[link].state = "draining"
        self._regroup()

    def detach(self, link: L) -> None:
        """Forget a worker. The caller ends its jobs."""
        del self._workers[link]
        self._regroup()

    def _regroup(self) -> None:
        self._groups, self._specs, self._quotes, self._agents = {}, {}, {}, {}
        for worker in self._workers.values():
            for slots in worker.skills.values() if worker.state == "ready" else ():
                self._specs[slots.key] = slots.advertised
                key = (*slots.key, worker.labels)
                if slots.quote is not None:
                    key = (*slots.key, remote_group(slots.agent, worker.code, worker.labels))
                    self._quotes[key] = slots.quote
                else:
                    healthy = self._agents.setdefault((slots.key, slots.agent, worker.labels), [])
                    healthy += [slots] * (slots.agent not in worker.sick)
                group = self._groups.setdefault(key, [])
                if slots.agent not in worker.sick:
                    group.append(slots)
        for key, group in self._groups.items():
            self._groups[key] = [slots for slots in group if not slots.is_blocked] or group

    # What the core is told.

    def added_to(self, own: HostSkills) -> HostSkills:
        """Return the peer's own declaration of skills, with its remote workers' skills added."""
        mine = _specs_of(own)
        more = [(spec, 0) for key, spec in sorted(self._specs.items()) if key not in mine]
        groups = [
            SlotGroup(
                *key,
                sum(slots.count for slots in group),
                self._quotes.get(key),
                bool(group) and not self._unrestricted(group),
            )
            for key, group in sorted(self._groups.items())
        ]
        used = {slots for group in self._groups.values() for slots in group}
        agents = [
            PlainAgent(
                *key, name, labels, not healthy, sum([it.count for it in healthy if it in used]),
                tuple([it.price.name for it in healthy]),
            )
            for (key, name, labels), healthy in sorted(self._agents.items())
        ]  # fmt: skip
        return msgspec.structs.replace(
            own,
            skills=(*own.skills, *more),
            groups=(*own.groups, *groups),
            agents=(*own.agents, *agents),
        )

    def _unrestricted(self, group: list[_Slots[L]]) -> list[_Slots[L]]:
        return [slots for slots in group if not self._workers[slots.link].is_restricted]

    def _excess(self, own: HostSkills) -> str:
        return excess_in(self.added_to(own))

    def displaced_by(self, own: HostSkills) -> Iterator[L]:
        """Drain and yield the workers that no longer fit beside the peer's own skills."""
        mine = _specs_of(own)
        for link, worker in reversed(tuple(self._workers.items())):
            differs = any(
                not is_same_type(
                    mine.get(slots.key, slots.spec).output_schema, slots.spec.output_schema
                )
                for slots in worker.skills.values()
            )
            if worker.state != "draining" and (differs or self._excess(own)):
                self.drain(link)
                yield link

    def changed_prices(self) -> list[SetGroupPrices]:
        """Return commands for the core with the prices of the worker groups that have changed.

        The core must know the groups before it gets these.
        """
        told, self._told = self._told, {}
        for key, group in self._groups.items():
            prices = sorted((slots.price for slots in group), key=lambda price: price.score)
            is_priced = any(
                it.is_unknown or (it.duration_us, it.cost, it.confidence, it.usd) != NO_PRICE
                for it in prices
            )
            self._told[key] = tuple(prices) if is_priced else ()
        return [
            SetGroupPrices(*key, prices)
            for key, prices in self._told.items()
            if prices != told.get(key, ())
        ]

    # Jobs.

    def place(
        self,
        group: GroupKey,
        jobs: Iterable[int],
        suits: Callable[[L, int], bool] = lambda link, job: True,
        seller: str = "",
        shuns_restricted: bool = False,
        agents: tuple[str, ...] = (),
    ) -> list[L]:
        """Assign each job to one of a group's remote workers, and return their links in order.

        The list is empty if the group has no worker left. A job goes to a worker that it `suits`,
        if there is one. With `seller`, only to that one, unless that has a restricted token, and
        the jobs shun those. With `agents`, only to their workers, of which the first agent's are
        preferred at an equal price.
        """
        every = [it for it in self._groups.get(group, ()) if not agents or it.agent in agents]
        members = [slots for slots in every if slots.price.name == seller] if seller else every
        if shuns_restricted and members:
            members = self._unrestricted(members) or self._unrestricted(every)
        heap = [(slots.rank(agents), at) for at, slots in enumerate(members)]
        heapq.heapify(heap)
        links = []
        for job in jobs if heap else ():
            passed = []
            while len(heap) > 1 and not suits(members[heap[0][1]].link, job):
                passed.append(heapq.heappop(heap))
            at = heap[0][1]
            slots = self._jobs[job] = members[at]
            slots.busy.add(job)
            links.append(slots.link)
            heapq.heapreplace(heap, (slots.rank(agents), at))
            for entry in passed:
                heapq.heappush(heap, entry)
        return links

    def is_selected_by(self, link: L, job: LocalJob) -> bool:
        """Return whether a job's event matches the worker's own filter for the job's skill.

        During a rollout, the workers of one skill may declare different filters.
        """
        slots = self._workers[link].skills.get((job.skill, job.version))
        if job.event is None or slots is None:  # Agents that quote are grouped by their code.
            return True
        own = selection_in(slots.spec.input_schema)
        listed = selection_in(self._specs.get(slots.key, slots.spec).input_schema)
        # Without a value, only the leader could check a filter, and it knows only the listed one.
        must_prove = own != listed and listed.has_event(job.event, job.input)
        return own.has_event(job.event, job.input, must_prove=must_prove)

    def group_for(self, link: L, skill: Key, agent: str) -> Labels | None:
        """Return the group of slots in which a remote worker serves a skill, or None.

        `agent` is "" unless that agent quotes.
        """
        worker = self._workers[link]
        if agent:
            group = remote_group(agent, worker.code, worker.labels)
            return group if (*skill, agent) in worker.skills else None
        return worker.labels if skill in worker.skills else None

    def spec_for(self, link: L, skill: Key, agent: str) -> SkillSpec:
        """Return a skill as a worker declares it. The worker must have a group for it."""
        return self._workers[link].skills[(*skill, agent) if agent else skill].spec

    def occupy(self, link: L, skill: Key, job: int, agent: str = "") -> None:
        """Mark a worker's slot as busy with a job that the worker has brought from another peer."""
        slots = self._jobs[job] = self._workers[link].skills[(*skill, agent) if agent else skill]
        slots.busy.add(job)

    def set_parked(self, job: int, is_parked: bool) -> None:
        """Free a job's slot while it waits for a child, or count the slot as busy again."""
        if (slots := self._jobs.get(job)) is not None:
            (slots.busy.discard if is_parked else slots.busy.add)(job)

    def end(self, job: int) -> None:
        """Free the slot of a job, if a remote worker had it."""
        if (slots := self._jobs.pop(job, None)) is not None:
            slots.busy.discard(job)

    # Queries.

    def hosts(self, skill: str, version: str) -> list[L]:
        """Return the workers that take jobs of a skill."""
        groups = [group for key, group in self._groups.items() if key[:2] == (skill, version)]
        return [slots.link for group in groups for slots in group]

    def links_of(self, group: GroupKey) -> list[L]:
        """Return the healthy workers of a group."""
        return [slots.link for slots in self._groups.get(group, ())]

    def rows(self) -> list[WorkerRow]:
        """Describe the workers, the oldest first."""
        return [
            WorkerRow(
                worker.name,
                "sick" if worker.sick and worker.state == "ready" else worker.state,
                tuple(f"{name}@{version}" for name, version, *_ in sorted(worker.skills)),
                worker.labels,
                sum(slots.count for slots in worker.skills.values()),
                sum(min(len(slots.busy), slots.count) for slots in worker.skills.values()),
                worker.code,
                next(iter(worker.sick.values()), ""),
            )
            for worker in self._workers.values()
        ]


def _refuse_unrelated(hosted: SkillSpec, agent: str, spec: SkillSpec) -> None:
    """Refuse another agent's skill of the same name, unless it may be a step of a rollout."""
    if hosted is spec or (first := agent_in(hosted)) in ("", agent[:NAME_LIMIT]):
        return
    if not selection_in(hosted.input_schema).overlaps(selection_in(spec.input_schema)):
        refuse_clash(first, hosted, agent, spec)


def _specs_of(command: HostSkills) -> dict[Key, SkillSpec]:
    return {(spec.name, spec.version): spec for spec, _ in command.skills}
