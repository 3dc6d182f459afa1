"""The map of a swarm: its prefixes, agents and topics, and the arrows between them.

`map_of` makes it from the peers' answers, and does no I/O. Who reacts to what is declared. Who
writes where and who calls whom is read from stored tasks and entries, and never from source code.
See docs/design/architecture.md#views-are-computed-from-what-is-stored-anyway.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple
from unicodedata import normalize

import msgspec

from mesh.definitions.limits import VOTER_PRINCIPAL, WRITTEN_LIMIT
from mesh.definitions.quantities import usd_text
from mesh.definitions.topic_format import waits_in_words
from mesh.local.requests.board_requests import full_prefix
from mesh.local.requests.chain_trace import spent_by_hop

Row = dict[str, Any]
Kind = Literal["prefix", "agent", "topic"]
Verb = Literal["triggers", "writes", "publishes", "calls", "polls"]

FOLDERS_LIMIT = 40
"""How many prefixes without a reaction get a node each. The rest share `OTHER_PREFIXES`."""
OTHER_PREFIXES = "…"
"""The name of that node. No prefix is spelt like this, because it has no slash."""
FAILED_STATES = ("failed", "dead", "expired")
FAILED_ATTEMPTS = ("failed", "timeout", "crashed", "rejected", "spent")
NOT_BEGUN = "refused"
BUILT_IN = "probe", ["crash", "hang"]
"""The agent that a peer hosts by default, and those of its skills that name it. It is drawn only
while it has tasks."""


class Node(msgspec.Struct):
    """A prefix, an agent or a topic.

    Attributes:
        backlog: What waits now: a prefix's pending keys, a topic's lag, or the queued and paused
            tasks of an agent's skills, which it shares with their other agents.
        running: An agent's tasks that run now, however old they are.
        tasks: The tasks that an agent has begun in the period, or the runs that were triggered.
        wins: Those of an agent's tasks that it has won by a bid, or None if it has no such skill.
        failures: An agent's failed attempts, or the triggered runs that have failed.
        usd: What an agent's attempts and quotes have spent, or the triggered runs with their calls
            and voters.
        trouble: Why it cannot work, or "".
        waits: A sentence for each join or batch on a prefix that is waiting.
    """

    kind: Kind
    name: str
    backlog: int = 0
    running: int = 0
    tasks: int = 0
    wins: int | None = None
    failures: int = 0
    usd: float = 0.0
    tokens: int = 0
    skills: list[str] = []
    hosts: list[str] = []
    trouble: str = ""
    waits: list[str] = []

    @property
    def id(self) -> str:
        """What arrows call it."""
        return f"{self.kind}:{self.name}"


class Link(NamedTuple):
    """Identifies an arrow. Its ends are the ids of nodes."""

    source: str
    verb: Verb
    target: str


class Arrow(msgspec.Struct):
    """A link, with the number of the period's tasks that have followed it.

    Attributes:
        is_lower_bound: More tasks may have followed it, because not all writes are recorded.
        latest: When the newest of them was accepted, in seconds since 1970, or 0.
    """

    source: str
    verb: Verb
    target: str
    tasks: int = 0
    is_lower_bound: bool = False
    latest: float = 0.0

    @property
    def link(self) -> Link:
        """Its identity."""
        return Link(self.source, self.verb, self.target)


class SwarmMap(msgspec.Struct):
    """A whole map.

    Attributes:
        since: When the period begins, in seconds since 1970.
        tasks: How many tasks were counted.
        is_cut_short: The period is shorter than was asked for, because it had too many tasks.
        gaps: A sentence for each other reason why something may be missing.
        unanswered: The peers and partitions whose numbers are missing.
    """

    nodes: list[Node]
    arrows: list[Arrow]
    since: float = 0.0
    tasks: int = 0
    is_cut_short: bool = False
    gaps: list[str] = []
    unanswered: list[str] = []


class Evidence(NamedTuple):
    """What a map is made from. The first four are the rows of the verbs of these names.

    Attributes:
        tasks: The tasks of the period, with their ``history``.
        running: The tasks that run now, which may be older.
        others: Tasks that are not counted but show links, by id. A forgotten one is None.
        authors: Keys, each with the id of the task and the attempt that wrote it last.
        known: The arrows of an earlier map. They stay, so that a quiet spell does not redraw it.
    """

    agents: Sequence[Row] = ()
    reactions: Sequence[Row] = ()
    topics: Sequence[Row] = ()
    backlog: Sequence[Row] = ()
    tasks: Sequence[Row] = ()
    running: Sequence[Row] = ()
    others: Mapping[str, Row | None] = {}
    authors: Iterable[tuple[str, str, int]] = ()
    known: Iterable[Arrow] = ()


def map_of(evidence: Evidence) -> SwarmMap:
    """Return the nodes and the arrows, in an order that depends only on their names."""
    return _Builder(evidence).finished()


def skill_of(task: Row) -> str:
    """Return the name of a task's skill, without the version."""
    return str(task["skill"]).rpartition("@")[0]


def predecessor_of(task: Row, known: Mapping[str, Row | None]) -> str:
    """Return the id of the task that has called this one, opened its vote, or triggered it.

    For an actor's turn, that is the parent of the task that stands in for it, once that is known.
    """
    if _is_triggered(task):
        # Further on in a chain, the writer lists what it has written.
        return str(task["cause"]["after"] or "") if task["cause"]["hop"] == 1 else ""
    if stand_in := known.get(task["called_by"] or ""):
        return str(stand_in["parent"] or "")
    if _is_called(task):
        return str(task["parent"] or task["called_by"])
    is_vote = "cause" in task and task["principal"] == VOTER_PRINCIPAL
    return str(task["cause"]["run"]) if is_vote else ""


def _is_called(task: Row) -> bool:
    return bool(task["parent"] or task["called_by"]) and not _is_triggered(task)


def _is_triggered(task: Row) -> bool:
    """Return whether a task is the run of a reaction or a delivery, and not one of its calls."""
    return "cause" in task and task["cause"]["run"] in (task["task"], task["called_by"])


def _agents_of(task: Row | None) -> list[str]:
    """Return the agents that have begun a task. The one that had it last comes last."""
    history = task.get("history", ()) if task else ()
    names = [each["agent"] for each in reversed(history) if each["status"] != NOT_BEGUN]
    return [name for name in reversed(dict.fromkeys(names)) if name]


def _agent_in(task: Row | None, number: int) -> str:
    """Return the agent of one attempt, or the only agent of a task that no longer lists it."""
    for attempt in task.get("history", ()) if task else ():
        if attempt["attempt"] == number and attempt["agent"]:
            return str(attempt["agent"])
    return _only_agent_of(task)


def _only_agent_of(task: Row | None) -> str:
    return agents[0] if len(agents := _agents_of(task)) == 1 else ""


def _agent_at(task: Row | None, moment: float) -> str:
    """Return the agent that had a task at some time, or its first one."""
    history = task.get("history", ()) if task else ()
    begun = [each for each in history if each["agent"] and each["status"] != NOT_BEGUN]
    earlier = [each for each in begun if (each["started"] or 0) <= moment] or begun[:1]
    return str(earlier[-1]["agent"]) if earlier else ""


class _Builder:
    """Adds up the evidence for one map."""

    def __init__(self, evidence: Evidence) -> None:
        self._evidence = evidence
        self._counted = {task["task"]: task for task in evidence.tasks}
        self._tasks = {**evidence.others, **self._counted}
        self._prefix_of = {
            name: row["prefix"]
            for row in evidence.reactions
            for name in (*row.get("former_names", ()), row["reaction"])
        }
        self._declared = sorted(set(self._prefix_of.values()))
        self._folders: set[str] = set()
        self._bid_for = {row["skill"] for row in evidence.agents if row["records"]}
        self._nodes: dict[str, Node] = {}
        self._links: dict[Link, dict[str, float]] = {}
        """The tasks of the period that have followed each link, and when they were accepted."""
        self._inexact: set[Link] = set()
        self._nobody = Node("agent", "")

    def finished(self) -> SwarmMap:
        self._add_hosted()
        self._add_declared()
        for task in self._counted.values():
            self._count(task)
        self._add_spending()
        for task in self._evidence.running:
            for attempt in task.get("history", ())[-1:]:
                if agent := self._nodes.get(f"agent:{attempt['agent'] or ''}"):
                    agent.running += 1
        self._keep_known()
        for task in filter(None, self._tasks.values()):
            self._follow(task)
        for key, author, number in self._evidence.authors:
            writer = self._tasks.get(author)
            self._add_writes(writer, _agent_in(writer, number), [("entry", key)])
        self._drop_idle_probe()
        for node in self._nodes.values():
            node.usd = round(node.usd, 9)
        arrows = [
            Arrow(*link, len(tasks), link in self._inexact, max(tasks.values(), default=0.0))
            for link, tasks in sorted(self._links.items())
            if link.source in self._nodes and link.target in self._nodes
        ]
        nodes = [self._nodes[each] for each in sorted(self._nodes)]
        usd, tokens = round(self._nobody.usd, 9), self._nobody.tokens
        gap = f"No agent is known for {usd_text(usd)} and {tokens:,} tokens that were spent."
        return SwarmMap(nodes, arrows, tasks=len(self._counted), gaps=[gap] * bool(usd or tokens))

    def _node(self, kind: Kind, name: str) -> Node:
        if (node := self._nodes.get(f"{kind}:{name}")) is None:
            node = self._nodes[f"{kind}:{name}"] = Node(kind, name)
        return node

    def _link(self, link: Link, task: Row | None = None) -> None:
        followers = self._links.setdefault(link, {})
        if task is not None and task["task"] in self._counted:
            followers[task["task"]] = task["accepted"]

    # What is declared.

    def _add_hosted(self) -> None:
        waiting = {row["skill"]: row["queued"] + row["paused"] for row in self._evidence.backlog}
        for row in (each for each in self._evidence.agents if each["hosts"]):
            node = self._node("agent", row["agent"])
            node.hosts = sorted({*node.hosts, *row["hosts"]})
            if row["skill"] not in node.skills:
                node.skills = sorted([*node.skills, row["skill"]])
                node.backlog += waiting.get(row["skill"], 0)
            if row["skill"] in self._bid_for:
                node.wins = 0
            if row["sick"] == row["hosts"]:
                node.trouble = "its health check fails"

    def _add_declared(self) -> None:
        agents = list(self._nodes.values())
        reactions, topics = self._evidence.reactions, self._evidence.topics
        sources: list[tuple[Node, Row, int]] = [
            *((self._node("prefix", r["prefix"]), r, r["pending"]) for r in reactions),
            *((self._node("topic", r["topic"]), r, r["lag"]) for r in topics),
        ]
        for node, row, backlog in sources:
            node.backlog += backlog if row["skill"] else 0
            if row["stalled"] and not node.trouble:
                node.trouble = f"{row.get('reaction') or row['subscription']}: {row['stalled']}"
            if waits := waits_in_words(row):
                node.waits.append(waits)
            for agent in agents:
                if row["skill"] in agent.skills:
                    self._link(Link(node.id, "triggers", agent.id))

    # The numbers of the period.

    def _count(self, task: Row) -> None:
        skill, source = skill_of(task), self._source_of(task)
        for name in _agents_of(task):
            agent = self._agent(name, skill)
            own = [each["status"] for each in task["history"] if each["agent"] == name]
            agent.tasks += 1
            agent.failures += sum(status in FAILED_ATTEMPTS for status in own)
            if skill in self._bid_for:
                agent.wins = (agent.wins or 0) + 1
            if source is not None:
                self._link(Link(source.id, "triggers", agent.id), task)
        if source is not None:
            source.tasks += 1
            source.failures += task["state"] in FAILED_STATES

    def _agent(self, name: str, skill: str) -> Node:
        agent = self._node("agent", name)
        if not agent.hosts:
            agent.skills = sorted({*agent.skills, skill})
            agent.trouble = "no live peer hosts it"
        return agent

    def _source_of(self, task: Row) -> Node | None:
        """Return the prefix or the topic that has triggered a run, unless that has been removed."""
        if not _is_triggered(task):
            return None
        cause = task["cause"]
        if cause["kind"] == "topic":
            return self._nodes.get(f"topic:{cause['source']}")
        return self._nodes.get(f"prefix:{self._prefix_of.get(cause['name'])}")

    def _add_spending(self) -> None:
        """Charge every amount to one agent, and to at most one prefix or topic."""
        for task in self._counted.values():
            for part in task.get("by_agent", ()):
                name = part["agent"]
                agent = self._agent(name, skill_of(task)) if name else self._nobody
                agent.usd += part["usd"]
                agent.tokens += part["tokens"]
            if source := self._source_of(task):
                source.usd += spent_by_hop(task, "usd")
                source.tokens += int(spent_by_hop(task, "tokens"))

    # What has happened.

    def _keep_known(self) -> None:
        for arrow in self._evidence.known:
            link, (kind, _, name) = arrow.link, arrow.target.partition(":")
            if link.verb == "triggers" or link.source not in self._nodes:
                continue
            if kind == "prefix":
                self._node("prefix", name)
                self._folders |= {name} - {OTHER_PREFIXES, *self._declared}
            self._link(link)
            self._inexact.update([link] * arrow.is_lower_bound)

    def _follow(self, task: Row) -> None:
        for part in task.get("by_agent", ()):
            self._add_writes(task, part["agent"] or "", part["written"])
        before = self._tasks.get(predecessor_of(task, self._tasks))
        if _is_triggered(task):
            source = task["cause"]["kind"], task["cause"]["source"]
            self._add_writes(before, _only_agent_of(before), [source])
            return
        verb: Verb = "calls" if _is_called(task) else "polls"
        if caller := _agent_at(before, task["accepted"]):
            for name in _agents_of(task):
                if name != caller or verb == "polls":
                    self._link(Link(f"agent:{caller}", verb, f"agent:{name}"), task)

    def _add_writes(self, task: Row | None, agent: str, targets: Iterable[Sequence[str]]) -> None:
        """Link an agent to some entries and topics that it has written to for a task."""
        if task is None or (writer := f"agent:{agent}") not in self._nodes:
            return
        # Only a task of a chain lists its writes, and only the first ones.
        is_exact = "written" in task and len(task["written"]) < WRITTEN_LIMIT
        for kind, name in targets:
            links = [Link(writer, "publishes", f"topic:{name}")]
            if kind == "entry":
                links = [Link(writer, "writes", each.id) for each in self._prefixes_over(name)]
            for link in links:
                self._link(link, task)
            self._inexact.update(() if is_exact else links)

    def _prefixes_over(self, key: str) -> list[Node]:
        """Return the reactions' prefixes that a key has, or else its space."""
        key = normalize("NFC", full_prefix(key))
        if names := [prefix for prefix in self._declared if key.startswith(prefix)]:
            return [self._node("prefix", name) for name in names]
        folder = key[: key.find("/") + 1]
        if len(self._folders) < FOLDERS_LIMIT:
            self._folders.add(folder)
        return [self._node("prefix", folder if folder in self._folders else OTHER_PREFIXES)]

    def _drop_idle_probe(self) -> None:
        probe = self._nodes.get(f"agent:{BUILT_IN[0]}")
        if probe and probe.skills == BUILT_IN[1] and not (probe.tasks or probe.running):
            del self._nodes[probe.id]
