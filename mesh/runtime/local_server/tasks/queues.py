"""Answers the requests of takers. It holds no state that a repeat at another peer would need.

A take asks all partitions for their offers, and then the one with the best offer for a task. Only
that second request writes, so an idle taker leaves nothing in any history. Takers that wait share
their looks for work (`taker_line.py`).

A ticket is ``TASK.PARTITION.ATTEMPT.SECRET``. The secret comes from the take's key, so a repeated
take finds the task that it holds, and returns the same ticket. A client without a token can give a
task back without that secret, by naming the attempt's lot in its place.
"""

import hashlib
import json
import re
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Annotated, Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.core.waiting_skills import WAITING_SKILLS_LIMIT, declaration_written
from mesh.definitions.limits import TAKER_NAME_LIMIT, WORK_LISTED_LIMIT
from mesh.definitions.quantities import size_text
from mesh.local.requests.work import WAIT_LIMIT_S, queue_terms
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.leaders import LOOK_S, LeaderClient
from mesh.runtime.local_server.refusals import unavailable
from mesh.runtime.local_server.tasks.taker_line import PAUSE_MOST_S, TakerLine
from mesh.runtime.local_server.waits import Waits
from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.queues.messages import (
    Action,
    FindWork,
    ListWork,
    Offers,
    ReportWork,
    TakeWork,
    WorkFound,
    WorkItem,
    WorkListed,
    WorkTaken,
    lot_of,
)
from protocols.queues.offers import BLOCKED, HELD, READY
from protocols.sources import of_token
from protocols.tasks.bounds import Amounts, LeaseMs, QueueTerms
from protocols.tasks.events import WaitingDeclared, WorkAnnounced
from protocols.tasks.messages import TakerLabels
from protocols.tasks.skill_specs import SKILL_SPEC_LIMIT, USUAL_RETRIES, SkillSpec
from protocols.wire import NAME_LIMIT, NameField, TextField, encode

FIND_MS = 1000
"""How long a take waits for a silent partition before it makes do with the others."""
TRIES = 16
"""How often a take asks for new offers while other takers are faster."""
SPREAD_S = 3.0
"""How long a declaration waits for all leaders to know it."""
_TICKET = re.compile(
    r"([a-z2-7]{1,64})\.([0-9]{1,5})\.([0-9]{1,12})\.([0-9a-f]{16}|taken-[0-9a-f]{24})"
)
_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_LIMIT)]


class _Declare(msgspec.Struct, forbid_unknown_fields=True):
    queue: Annotated[str, msgspec.Meta(pattern=r"\A(?!mesh\.)[\w.-]{1,64}\Z")]
    takers: list[str] = []
    lease_ms: LeaseMs = QueueTerms().lease_ms
    retries: Annotated[int, msgspec.Meta(ge=0, le=10**9)] = USUAL_RETRIES
    description: TextField = ""
    input_schema: dict[str, Any] = {}
    output_schema: dict[str, Any] = {}


class _List(msgspec.Struct, forbid_unknown_fields=True):
    queue: _Name
    limit: Annotated[int, msgspec.Meta(ge=0, le=WORK_LISTED_LIMIT)] = 20


class _Wait(msgspec.Struct, forbid_unknown_fields=True):
    queue: _Name
    labels: TakerLabels = ()
    wait_ms: Annotated[int, msgspec.Meta(ge=0, le=int(WAIT_LIMIT_S * 1000))] = 0


class _Take(msgspec.Struct, forbid_unknown_fields=True):
    queue: _Name
    key: Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
    taker: Annotated[str, msgspec.Meta(pattern=rf"\A[\w.@:+-]{{1,{TAKER_NAME_LIMIT}}}\Z")]
    labels: TakerLabels = ()
    lease_ms: LeaseMs | None = None
    principal: NameField = ""


class _Report(msgspec.Struct, forbid_unknown_fields=True):
    ticket: str
    principal: NameField = ""


class _Renew(_Report):
    lease_ms: LeaseMs | None = None
    progress: TextField = ""


class _End(_Report):
    spent: Amounts | None = None


class _Finish(_End):
    value: Any = None
    is_restricted: bool = True


class _Fail(_End):
    error: TextField = ""
    retry: bool = True


class QueueService:
    """Answers the requests that declare queues, take their tasks, and report on those tasks."""

    hears = (WorkAnnounced,)

    def __init__(
        self, core: PeerCore, driver: CommandSink, leaders: LeaderClient, waits: Waits
    ) -> None:
        self._core = core
        self._driver = driver
        self._leaders = leaders
        self._waits = waits
        self._lines: dict[FindWork, TakerLine] = {}
        self._swept_at = 0.0
        self._missing: list[int] = []
        """The partitions that did not answer the last look for work."""

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the handlers by verb."""
        return {
            "work.declare": self._declare,
            "work.queues": self._queues,
            "work.list": self._list,
            "work.wait": self._wait,
            "work.take": self._take,
            "work.renew": self._renew,
            "work.finish": self._finish,
            "work.fail": self._fail,
            "work.give_back": self._give_back,
        }

    def notify(self, event: msgspec.Struct) -> None:
        """Wake the waiting takers when a leader announces work in their queue."""
        if isinstance(event, WorkAnnounced):
            line = self._lines.get(FindWork(event.queue, event.labels))
            if line is not None:
                line.announce()

    # Declarations.

    async def _declare(self, arguments: Any) -> dict[str, Any]:
        asked, tasks = checked(arguments, _Declare), self._core.tasks
        name, spec, waiting = asked.queue, _spec_of(asked), tasks.waiting_skills
        if name in tasks.hosted_names or (name in waiting and tasks.queue(name) is None):
            text = f"an agent declares {name}: change it there, or choose another name"
            raise Refused("SkillConflict", text)
        if name not in waiting and len(waiting) >= WAITING_SKILLS_LIMIT:
            text = f"a mesh can have {WAITING_SKILLS_LIMIT} queues and skills that wait for workers"
            raise Refused("TooLarge", f"{text}: remove some with `mesh backlog --forget`")
        if fault := tasks.fault_of_spec(spec):
            raise Refused("InvalidInput", f"a schema of {name} cannot be used: {fault}")
        self._driver.submit(declaration_written(WaitingDeclared(name, spec)))
        ends = self._waits.time() + SPREAD_S
        while True:
            found, missing = await self._find(FindWork(name))
            missing += [number for number, it in found.items() if it.digest != spec.digest()]
            if not missing or self._waits.time() >= ends:
                terms = QueueTerms(tuple(sorted({*asked.takers})), asked.lease_ms)
                return _queue_row(spec, terms) | {"missing": sorted(missing)}
            await self._waits.sleep(LOOK_S)

    def _queues(self, arguments: Any) -> list[dict[str, Any]]:
        tasks = self._core.tasks
        known = map(tasks.queue, sorted({*tasks.waiting_skills, *tasks.hosted_names}))
        return [_queue_row(it.spec, it.queue) for it in known if it and it.queue]

    def _terms_of(self, name: str) -> QueueTerms:
        known = self._core.tasks.queue(name)
        if known is None or known.queue is None:
            text = f"there is no queue {name!r}: `mesh queue show` lists the queues"
            raise Refused("UnknownQueue", f"{text}, and `mesh queue add` declares one")
        return known.queue

    # Looking for work.

    async def _list(self, arguments: Any) -> dict[str, Any]:
        asked = checked(arguments, _List)
        self._terms_of(asked.queue)
        request = ListWork(asked.queue, asked.limit)
        pages, missing = await self._leaders.ask_each(request, WorkListed)
        counts = sum((Counter(page.counts) for page in pages.values()), Counter[str]())
        items = [item for page in pages.values() for item in page.items]
        items.sort(key=lambda item: (-item.priority, item.accepted_wall_ns, item.task))
        states = (READY, BLOCKED, HELD)
        rows = {it: [_row(one) for one in items if one.state == it][: asked.limit] for it in states}
        totals = {state: counts[state] for state in states}
        return {"queue": asked.queue, "counts": totals, **rows, "missing": missing}

    async def _find(self, request: FindWork) -> tuple[dict[int, WorkFound], list[int]]:
        found, self._missing = await self._leaders.ask_each(request, WorkFound, wait_ms=FIND_MS)
        return found, list(self._missing)

    async def _count_offers(self, request: FindWork) -> int:
        found, _ = await self._find(request)
        return sum(len(it.offers) for it in found.values())

    def _line_of(self, asked: _Wait | _Take) -> TakerLine:
        request, now = FindWork(asked.queue, asked.labels), self._waits.time()
        if request not in self._lines:
            if now >= self._swept_at + PAUSE_MOST_S:
                self._lines = {key: it for key, it in self._lines.items() if not it.is_unused}
                self._swept_at = now
            self._lines[request] = TakerLine(self._waits, partial(self._count_offers, request))
        return self._lines[request]

    async def _wait(self, arguments: Any) -> dict[str, Any]:
        asked = checked(arguments, _Wait)
        self._terms_of(asked.queue)
        if await self._line_of(asked).wait(asked.wait_ms / 1000):
            return {"ready": True}
        return {"ready": False, **({"missing": self._missing} if self._missing else {})}

    async def _take(self, arguments: Any) -> dict[str, Any] | None:
        asked = checked(arguments, _Take)
        usual_ms = self._terms_of(asked.queue).lease_ms
        lease_ms = asked.lease_ms or usual_ms
        seed = encode((asked.queue, asked.taker, asked.key))
        secret = hashlib.blake2b(seed, digest_size=8, person=b"mesh take").hexdigest()
        lot = lot_of(asked.principal, secret)
        taker = f"{asked.principal}/{asked.taker}" if asked.principal else asked.taker
        with (line := self._line_of(asked)).taking():
            for _ in range(TRIES):
                found, _ = await self._find(FindWork(asked.queue, asked.labels, lot))
                if not found:
                    why = "no partition's leader has answered"
                    raise unavailable(f"the queue {asked.queue}", why)
                if not any(it.offers for it in found.values()):
                    line.found_nothing()
                    return None
                for number, offers in _best_first(found):
                    take = TakeWork(asked.queue, offers, lot, taker[:NAME_LIMIT], lease_ms)
                    item = (await self._leaders.ask(number, take, WorkTaken, is_write=True)).item
                    if item is not None:
                        ticket = f"{item.task}.{number}.{item.attempts}.{secret}"
                        token = item.fencing_token or item.attempts
                        return {"ticket": ticket, "fencing_token": token, **_row(item)}
        raise Refused("Busy", "other takers were faster each time: try again", SECOND_NS // 10)

    # Reports.

    async def _renew(self, arguments: Any) -> dict[str, Any]:
        asked = checked(arguments, _Renew)
        return await self._report(asked, "renew", text=asked.progress, lease_ms=asked.lease_ms)

    async def _finish(self, arguments: Any) -> dict[str, Any]:
        asked = checked(arguments, _Finish)
        value = msgspec.Raw(encode(asked.value))
        token = of_token(asked.principal, is_restricted=asked.is_restricted)
        source = (token,) if asked.principal else ()
        return await self._report(asked, "finish", value=value, spent=asked.spent, source=source)

    async def _fail(self, arguments: Any) -> dict[str, Any]:
        asked = checked(arguments, _Fail)
        action: Action = "fail" if asked.retry else "reject"
        text = asked.error or "its taker gave no reason"
        return await self._report(asked, action, text=text, spent=asked.spent)

    async def _give_back(self, arguments: Any) -> dict[str, Any]:
        asked = checked(arguments, _End)
        return await self._report(asked, "give back", spent=asked.spent)

    async def _report(self, asked: _Report, action: Action, **fields: Any) -> dict[str, Any]:
        parts = _TICKET.fullmatch(asked.ticket)
        names_lot = parts is not None and parts[4].startswith("taken-")
        is_barred = names_lot and bool(asked.principal or action != "give back")
        if parts is None or is_barred or int(parts[2]) >= await self._leaders.count():
            text = f"{asked.ticket[:100]!r} is no ticket: pass the whole one that the take returned"
            raise Refused("UnknownTicket", text)
        lot = parts[4] if names_lot else lot_of(asked.principal, parts[4])
        report = ReportWork(parts[1], int(parts[3]), lot, action, **fields)
        row = _row(await self._leaders.ask(int(parts[2]), report, WorkItem, is_write=True))
        return {name: row[name] for name in ("task", "queue", "state", "lease_ends")}


def _best_first(found: dict[int, WorkFound]) -> Iterator[tuple[int, Offers]]:
    """Yield the best partition with its offers, and then the others' offers of the same priority.

    So a taker that has lost a race need not ask all partitions again.
    """
    offering = [number for number in found if found[number].offers]
    best, *others = sorted(
        offering, key=lambda it: (not found[it].is_held, found[it].offers[0].order)
    )
    yield best, found[best].offers
    priority = found[best].offers[0].priority
    for number in () if found[best].is_held else others:
        if equal := tuple([it for it in found[number].offers if it.priority == priority]):
            yield number, equal


def _spec_of(asked: _Declare) -> SkillSpec:
    try:
        options = {"queue": queue_terms(asked.takers, asked.lease_ms / 1000)}
        schema = {
            "type": "object",
            **asked.input_schema,
            "x-mesh": options | {"wait_for_workers": True},
        }
        schemas = [json.dumps(each).encode() for each in (schema, asked.output_schema)]
    except (TypeError, ValueError) as error:
        raise Refused("InvalidInput", str(error)) from None
    spec = SkillSpec(asked.queue, "1", schemas[0], schemas[1], 0, asked.retries, asked.description)
    if len(encode(spec)) > SKILL_SPEC_LIMIT:
        text = f"the schemas of a queue can have at most {size_text(SKILL_SPEC_LIMIT)} together"
        raise Refused("TooLarge", text)
    return spec


def _queue_row(spec: SkillSpec, terms: QueueTerms) -> dict[str, Any]:
    return {
        "queue": spec.name,
        "description": spec.description,
        "takers": list(terms.takers),
        "lease_seconds": terms.lease_ms / 1000,
        "retries": spec.retries,
    }


def _row(item: WorkItem) -> dict[str, Any]:
    return {
        "task": item.task,
        "queue": item.queue,
        "state": item.state,
        "input": item.input,
        "attempts": item.attempts,
        "retries_left": item.retries_left,
        "priority": item.priority,
        "accepted": item.accepted_wall_ns / SECOND_NS,
        "requires": list(item.requires),
        "tags": dict(item.tags),
        "after": list(item.after),
        "taker": item.taker or None,
        "lease_ends": item.lease_ends_ms / 1000 or None,
        "waits_for": item.waits_for or None,
        "progress": item.progress or None,
        "last_error": item.last_error or None,
    }
