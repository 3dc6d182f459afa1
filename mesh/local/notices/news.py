"""Runs the checks, and keeps only the findings that have not been reported yet.

Dead letters, warnings and refused voters are *events*, and each is reported once. A stranded run or
a stalled reaction is a *condition*, which also arises for a moment whenever agents start or are
replaced. It is reported once it has lasted for `CONFIRM_S`, and again only if it has ended since.
"""

from collections import OrderedDict
from collections.abc import Hashable, Iterable, Iterator

from mesh.definitions.limits import VOTER_PRINCIPAL
from mesh.local.notices import failures, slots, stalls
from mesh.local.notices.finding import Finding
from mesh.local.notices.stranded import Ask, Queues
from mesh.local.requests.partition_status import Row, named

CONFIRM_S = 2.0
READ_LIMIT = 200
"""The most dead letters, and the most runs with warnings, that one round of checks reads. It reads
the newest."""
REMEMBERED_LIMIT = 20_000
"""The most reported events that are remembered. The least recently read is evicted first."""


class Incomplete(Exception):
    """A part of the mesh did not answer."""


class News:
    """Remembers which findings one program has been told, and yields only the new ones.

    Its methods raise `Incomplete`, and any error that `ask` raises.
    """

    def __init__(self, is_logged: failures.IsLogged | None = None) -> None:
        self._is_logged = is_logged
        self._told: OrderedDict[Hashable, None] = OrderedDict()
        self._totals: dict[str, tuple[int, Hashable]] = {}
        self._dead_skills: set[str] | None = set()
        """The skills that have dead letters, or None if not all were read."""
        self._since: dict[Hashable, float | None] = {}
        """When each present condition was first seen, or None if it has been reported."""
        self._hosted: dict[str, list[str]] | None = None
        """The hosted versions of each skill at the last check, if it found no suspended run
        stranded."""
        self.queueing: set[str] = set()
        """The skills whose single slot has been reported."""

    @property
    def is_confirming(self) -> bool:
        """Whether a condition has been seen, but not yet reported."""
        return any(since is not None for since in self._since.values())

    def dead_letters(self, ask: Ask, ended: Hashable) -> Iterator[Finding]:
        """Yield the new dead letters. `ended` changes when the local peers have seen another."""
        page = ask("tasks", {"states": ["dead"], "limit": READ_LIMIT, "everywhere": True})
        tasks: list[Row] = page["tasks"]
        names = {task["skill"].partition("@")[0] for task in tasks}
        self._dead_skills = None if page["next"] else names
        yield from failures.of_dead_letters(
            [task for task in tasks if self._is_new((task["task"], task["settled"]))]
        )
        total = len(tasks) + page["left"]
        if self._has_grown("dead", total, ended) and page["next"]:
            yield failures.total_of_dead_letters(total, len(tasks))
        _require_all(page)

    def warnings(self, ask: Ask, ended: Hashable) -> Iterator[Finding]:
        """Yield the new warnings of workflows. `ended` is as for `dead_letters`."""
        wanted = {"workflows": True, "limit": READ_LIMIT, "only": {"warned": True}}
        page = ask("tasks", wanted | {"everywhere": True})
        runs = map(self._with_new_warnings, page["tasks"])
        yield from failures.of_warned_runs(runs, self._is_logged)
        if self._has_grown("warned", bool(page["next"]), ended) and page["next"]:
            yield failures.total_of_warned_runs(len(page["tasks"]))
        _require_all(page)

    def refused_voters(self, ask: Ask) -> Iterator[Finding]:
        """Yield the voters that a budget has newly stopped."""
        wanted = {"states": ["failed"], "limit": READ_LIMIT, "only": {"principal": VOTER_PRINCIPAL}}
        page = ask("tasks", wanted | {"everywhere": True})
        yield from failures.of_refused_voters(
            [task for task in page["tasks"] if self._is_new((task["task"], task["settled"]))]
        )
        _require_all(page)

    def queues(self, ask: Ask, waited: Iterable[str], full: Iterable[str]) -> Iterator[Finding]:
        """Yield the skills whose calls have `waited` for one slot, or wait while it is `full`."""
        proven = set(waited)
        for skill in sorted({*proven, *full} - self.queueing):
            if skill in proven or slots.has_queue(ask, skill):
                self.queueing.add(skill)
                yield slots.single_slot(skill)

    def conditions(self, ask: Ask, now: float, is_last: bool) -> Iterator[Finding]:
        """Yield the new conditions that have lasted, or all new ones if this is the last check."""
        present: dict[Hashable, Finding] = {}
        for finding in (*self._stranded(ask), *self._stalls(ask)):
            present.setdefault((finding.check, finding.subject, finding.why), finding)
        self._since = {key: self._since.get(key, now) for key in present}
        for key, since in self._since.items():
            if since is not None and (is_last or now - since >= CONFIRM_S):
                self._since[key] = None
                yield present[key]

    def _stranded(self, ask: Ask) -> list[Finding]:
        queues = Queues(ask)
        if queues.missing:
            raise Incomplete(f"{named(queues.missing)} did not answer")
        found = queues.without_host(may_come=lambda version, hosted: True)
        if queues.hosted != self._hosted:
            suspended = queues.suspended_without_host()
            self._hosted = None if suspended else queues.hosted
            found += suspended
        return found

    def _stalls(self, ask: Ask) -> Iterator[Finding]:
        for verb in ("reactions", "topics"):
            told = ask(verb, {})
            _require_all(told)
            for row in told[verb]:
                if verb == "topics":
                    yield from stalls.of_subscription(row)
                elif self._dead_skills is None or row["skill"] in self._dead_skills:
                    yield from stalls.of_reaction(row | {"failed_entries": 0})  # They were named.
                else:
                    yield from stalls.of_reaction(row)

    def _with_new_warnings(self, run: Row) -> Row:
        new = [text for text in run["warnings"] if self._is_new((run["task"], hash(text)))]
        return run | {"warnings": new}

    def _is_new(self, event: Hashable) -> bool:
        is_new = event not in self._told
        self._told[event] = None
        self._told.move_to_end(event)
        if len(self._told) > REMEMBERED_LIMIT:
            self._told.popitem(last=False)
        return is_new

    def _has_grown(self, what: str, total: int, ended: Hashable) -> bool:
        before, ended_before = self._totals.get(what, (0, ended))
        self._totals[what] = (total, ended)
        return total > before or ended != ended_before


def _require_all(answer: Row) -> None:
    # A member that is away leads nothing, so only the partitions count.
    if answer["unavailable"]:
        raise Incomplete(f"{named(answer['unavailable'])} did not answer")
