"""The catalogue of skills: which peers host each skill, and its spec.

Members advertise `name@version` with the digest of its spec. Each spec is fetched once, stored on
disk (as are this peer's own), and compiled when it is first needed. A leader can therefore validate
the inputs and outputs of skills that it does not host, even just after a restart, when it knows of
no host yet.

Gossip has already removed the names that a member's hosting limit excludes. What only a spec shows,
such as an actor type or a subscription, is checked here before the spec is stored or used.
"""

import difflib
from collections.abc import Iterable, Mapping
from functools import lru_cache

import msgspec

from mesh.definitions.panel_labels import admits_agent, host_labels, named_agent
from mesh.definitions.replay_rules import is_strict
from protocols.hosting import HostingLimit, allows_skill
from protocols.identity import text_id
from protocols.machine import Now
from protocols.quotes import agent_of, is_own
from protocols.signals import (
    SHARED_ADVERTS_LIMIT,
    AgentAdvert,
    Labels,
    LoadChanged,
    MemberUp,
    QuoteTerms,
    SkillAdvert,
)
from protocols.tasks.bounds import ActorTerms, ReactionTerms, SubscriptionTerms
from protocols.tasks.commands import HostSkills
from protocols.tasks.events import WaitingDeclared
from protocols.tasks.messages import DescribeSkill, SkillDescribed
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import MEMBERS_LIMIT, NEVER, SPECS_LIMIT, TaskParameters
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.records import HostedRecorded, LabelsRecorded, SpecRecorded
from protocols.tasks.skill_specs import (
    ANYTHING,
    INDEX_TEXT,
    REACTIONS,
    SKILL_SPEC_LIMIT,
    SUBSCRIPTIONS,
    WAIT_FOR_WORKERS,
    Compile,
    KnownSkill,
    Order,
    SkillSpec,
    forbidden_part,
    has_scoped_limits,
    reactions_in,
    version_order,
)
from protocols.tasks.skills.adverts import advertised
from protocols.tasks.skills.declarations import Clash, SourceName, Variant, clashes_among
from protocols.tasks.skills.remote_skills import RemoteSkills
from protocols.tasks.skills.renames import Renames
from protocols.trust import Trust

ASKED_AT_ONCE = 8
_decoder = msgspec.msgpack.Decoder(SkillSpec)


class _Wanted:
    """The retry state of a spec that is being fetched."""

    __slots__ = ("again_at", "asked")

    def __init__(self) -> None:
        self.again_at = 0
        self.asked = 0


@lru_cache(SHARED_ADVERTS_LIMIT)
def _by_key(adverts: tuple[SkillAdvert, ...]) -> Mapping[tuple[str, str], SkillAdvert]:
    return {advert.key: advert for advert in adverts}


def _is_allowed(member: MemberUp, advert: SkillAdvert, spec: SkillSpec) -> bool:
    is_as_advertised = advert.key == (spec.name, spec.version)
    return is_as_advertised and not forbidden_part(member.hosting_limit, spec)


class Catalogue(Part):
    """The members, the skills that they host, and the specs of those skills."""

    def __init__(
        self,
        me: bytes,
        parameters: TaskParameters,
        compile_schema: Compile,
        outbox: TaskOutbox,
        trust: Trust,
    ) -> None:
        self._trust = trust
        self._me = me
        self.own_name = "its leader"
        self._parameters = parameters
        self._compile = compile_schema
        self._outbox = outbox
        self.members: dict[bytes, MemberUp] = {}
        self.limits: dict[bytes, HostingLimit] = {}
        """The hosting limits of the members that have one."""
        self._loads: dict[bytes, int] = {}
        """The load that each member last advertised, in milliseconds."""
        self._names: dict[bytes, str] = {}
        """The names of members, and of former ones that may return. The oldest are evicted."""
        self._remembered: dict[bytes, str] = {}
        """The names of the peers that were members before this peer restarted."""
        self._departed: set[bytes] = set()
        """The peers that have left in an orderly way, and have not come back."""
        self._hosts: dict[tuple[str, str], dict[bytes, bytes]] = {}
        self._digests: dict[tuple[str, str], dict[bytes, int]] = {}
        """By skill, how many of its hosts have each spec."""
        self._keys_of_digest: dict[bytes, dict[tuple[str, str], None]] = {}
        self._versions: dict[str, dict[str, None]] = {}
        """The keys of `_hosts`, by skill."""
        self._own: dict[tuple[str, str], SkillSpec] = {}
        self._own_slots: dict[tuple[str, str], int] = {}
        """The slots of this peer's healthy own agents, which have `_own_labels`."""
        self._own_labels: frozenset[str] = frozenset()
        self.ever_own: dict[str, None] = {}
        """The latest skills that this peer has hosted, up to `SPECS_LIMIT`."""
        self.recorded_own: frozenset[str] = frozenset()
        """Those that the journal names."""
        self._adverts: dict[bytes, Mapping[tuple[str, str], SkillAdvert]] = {}
        """By host and skill. Hosts with equal adverts share one mapping."""
        self._labels: dict[bytes, Labels] = {}
        self._has_rivals: dict[tuple[str, str], bool] = {}
        """The answers of `has_rivals`, until a skill's hosts change."""
        self.troubled: dict[bytes, None] = {}
        """The live peers at which some agent is paused, avoided or failing."""
        self.quoted: dict[tuple[str, str], dict[bytes, QuoteTerms]] = {}
        """By skill and version, the live hosts that have quote handlers for it."""
        self.labels_seen: dict[str, None] = {}
        """The labels that members have had, up to a limit. They are stored on disk."""
        self._sick: dict[tuple[str, str], dict[bytes, None]] = {}
        self._specs: dict[bytes, SkillSpec] = {}
        self._kept: dict[bytes, None] = {}
        """The digests of the specs that are on disk."""
        self._latest: dict[tuple[str, str], bytes] = {}
        """The digest of the spec that was stored last, by skill and version."""
        self.indexed: dict[str, None] = {}
        """The skills of which some stored spec may ask for a text index."""
        self.limited: dict[str, None] = {}
        """The skills of which some stored spec has `concurrency` or `per`."""
        self.subscribers: dict[str, None] = {}
        """The skills of which some stored spec may declare a subscription or a reaction."""
        self.subscriptions: dict[tuple[str, str], tuple[str, SubscriptionTerms]] = {}
        """By topic and name, the skill whose newest hosted version declares a subscription."""
        self.renames = Renames()
        self.reacting_agents: dict[str, str] = {}
        """The agent of each of `reactions`, or "" if that is not known."""
        self.reactions: dict[str, tuple[str, ReactionTerms]] = {}
        """The same for reactions, by name."""
        self.clashes: dict[SourceName, Clash] = {}
        """The subscriptions and reactions that live hosts declare in different ways."""
        self.renamed: dict[str, str] = {}
        """By the first name of a renamed reaction that is led here, its present skill."""
        self.waiting: dict[str, SkillSpec] = {}
        """By name, the skills whose calls wait while they have no host."""
        self.current: dict[str, str] = {}
        """By skill, the version that an operator has chosen for calls that name none."""
        self._known: dict[bytes, KnownSkill | str] = {}
        self._wanted: dict[bytes, _Wanted] = {}
        self.remote = RemoteSkills()

    # Members.

    def is_twin(self, member: MemberUp) -> bool:
        """Return whether a member is new, and only offers what others offer in the same way."""
        if member.peer in self.members or member.hosting_limit:
            return False
        for advert in member.skills:
            if len(self._digests.get(key := advert.key, ())) != 1:
                return False
            host = next(iter(self._hosts[key]))
            if self._labels[host] != member.labels or self._advert_at(host, key) != advert:
                return False
        return True

    def up(self, member: MemberUp, now: int) -> None:
        """Add a member, or update what it hosts."""
        if member.peer not in self.members and len(self.members) >= MEMBERS_LIMIT:
            return
        load_ms = self.load_of(member.peer)
        self.down(member.peer)
        self._loads[member.peer] = load_ms
        self.members[member.peer] = member
        if member.hosting_limit:
            self.limits[member.peer] = member.hosting_limit
        self._names[member.peer] = member.name
        self._departed.discard(member.peer)
        if len(self._names) > MEMBERS_LIMIT:
            oldest = next(iter(self._names))
            del self._names[oldest]
            self._departed.discard(oldest)
        self._label(member.peer, member.labels, member.skills)
        for skill in member.skills:
            self._add_host(member.peer, skill.key, skill.digest)
            self.want(skill.digest, now)
        self._ail(member.peer, tuple(skill.key for skill in member.skills if skill.sick))
        if member.hosting_limit:
            self._screen(member.peer, self._specs)

    def _screen(self, peer: bytes, specs: Mapping[bytes, SkillSpec]) -> None:
        """Withdraw the skills of a limited member that these specs show to be outside its limit."""
        member = self.members[peer]
        barred = tuple(
            skill.key
            for skill in member.skills
            if skill.digest in specs and not _is_allowed(member, skill, specs[skill.digest])
        )
        if barred:
            self._unhost(peer, barred)
            left = tuple(skill for skill in member.skills if skill.key not in barred)
            self.members[peer] = msgspec.structs.replace(member, skills=left)
            self._adverts[peer] = _by_key(left)

    def _screen_all(self, digest: bytes, spec: SkillSpec) -> None:
        for peer in self.limits:
            self._screen(peer, {digest: spec})

    def may_host(self, peer: bytes, skill: str) -> bool:
        """Return whether a peer is live, and its credential allows skills of this name."""
        return self.is_here(peer) and allows_skill(self.limits.get(peer, ()), skill)

    def down(self, peer: bytes) -> None:
        """Remove a member that is down, with its load and the skills that it hosted."""
        self._loads.pop(peer, None)
        self.limits.pop(peer, None)
        self.troubled.pop(peer, None)
        member = self.members.pop(peer, None)
        if member is not None:
            self._unhost(peer, tuple(self._adverts.pop(peer)))
            del self._labels[peer]

    def remember(self, peers: Iterable[tuple[bytes, str]]) -> None:
        """Record the ids and names of the peers that were members before this peer restarted."""
        self._remembered = dict(peers)

    def departed(self, peer: bytes) -> None:
        """Record that a peer has left in an orderly way."""
        self._departed.add(peer)

    def forget(self, peer: bytes) -> None:
        """Stop counting a peer as away, because it will not come back with any task."""
        self._names.pop(peer, None)
        self._remembered.pop(peer, None)
        self._departed.discard(peer)

    def loaded(self, command: LoadChanged) -> None:
        """Record the load of a member or of this peer."""
        if command.peer in self.members or command.peer == self._me:
            self._loads[command.peer] = command.load

    def load_of(self, peer: bytes) -> int:
        """Return a member's last advertised load in milliseconds, or 0 if there is none."""
        return self._loads.get(peer, 0)

    def host(self, command: HostSkills) -> None:
        """Replace the set of skills that this peer hosts."""
        specs = [spec for spec, _ in command.skills]
        adverts = advertised(command)
        quoting = [group for group in command.groups if agent_of(group.labels)]
        self._own_labels, sick = frozenset(command.labels), frozenset(command.sick)
        self._own_slots = {(spec.name, spec.version): slots for spec, slots in command.skills}
        self._own_slots |= dict.fromkeys(sick, 0)
        for group in quoting:
            if is_own(group.labels):
                self._own_slots[group.skill, group.version] += group.slots
        self._unhost(self._me, tuple(self._own))
        self._label(self._me, command.labels, adverts)
        deployed = [spec for spec in specs if self._own.get((spec.name, spec.version)) != spec]
        self._own = {(spec.name, spec.version): spec for spec in specs}
        names = [*(spec.name for spec in specs), *self.ever_own]
        self.ever_own = dict.fromkeys(list(dict.fromkeys(names))[:SPECS_LIMIT])
        for key, spec in self._own.items():
            digest = spec.digest()
            self._wanted.pop(digest, None)
            if digest not in self._kept:
                self._screen_all(digest, spec)
                self.keep(spec)
                self._outbox.persist(SpecRecorded(spec))
            self._add_host(self._me, key, digest)
        self._ail(self._me, tuple(skill.key for skill in adverts if skill.sick))
        for spec in deployed:
            self._declare_waiting(spec)

    def own_slots(self, skill: str, version: str, requires: Labels = ()) -> int:
        """Return the slots that this peer's healthy own agents have for a call."""
        has_labels = self._own_labels.issuperset(host_labels(requires))
        if requires and self._lacks_agent(self._me, (skill, version), requires):
            return 0
        return self._own_slots.get((skill, version), 0) if has_labels else 0

    def _declare_waiting(self, spec: SkillSpec) -> None:
        """Let the newest hosted version of a skill decide whether its calls wait for workers."""
        may_wait = WAIT_FOR_WORKERS.encode() in spec.input_schema
        known = self.skill(spec.name, spec.version) if may_wait else None
        declared = spec if known is not None and known.waits_for_workers else None
        if declared != self.waiting.get(spec.name) and spec.version == self.newest(spec.name):
            self._outbox.emit(WaitingDeclared(spec.name, declared))

    def set_waiting(self, specs: tuple[SkillSpec, ...]) -> bool:
        """Replace the skills that wait for workers, and return whether they have changed."""
        before, self.waiting = self.waiting, {spec.name: spec for spec in specs}
        for spec in specs:
            if spec != before.get(spec.name):
                digest = spec.digest()
                self._wanted.pop(digest, None)
                self._screen_all(digest, spec)
                if self._latest.get((spec.name, spec.version)) != digest:
                    self.keep(spec)
                    self._outbox.persist(SpecRecorded(spec))
        return before != self.waiting

    def waits(self, name: str, version: str) -> bool:
        """Return whether calls wait while a skill has no host. "" stands for any version."""
        return name in self.waiting and version in ("", self.waiting[name].version)

    def _label(self, peer: bytes, own: Labels, adverts: tuple[SkillAdvert, ...]) -> None:
        self._see(own)
        self.troubled.pop(peer, None)
        if any(agent.state for advert in adverts for agent in advert.agents):
            self.troubled[peer] = None
        self._adverts[peer], self._labels[peer] = _by_key(adverts), own
        for advert in adverts:
            if advert.quote is not None:
                self.quoted.setdefault(advert.key, {})[peer] = advert.quote
            for labels in advert.label_sets:
                self._see(labels)

    def _see(self, labels: Iterable[str]) -> None:
        if new := tuple([label for label in labels if label not in self.labels_seen]):
            self.keep_labels(new)
            self._outbox.persist(LabelsRecorded(new))

    def record_hosted(self) -> None:
        """Write the skills that this peer has hosted to the journal, if they have changed."""
        if self.ever_own.keys() != self.recorded_own:
            self.recorded_own = frozenset(self.ever_own)
            self._outbox.persist(HostedRecorded(tuple(self.ever_own)))

    def keep_labels(self, labels: Iterable[str]) -> None:
        """Remember labels that hosts have had, and forget the oldest if there are too many."""
        self.labels_seen |= dict.fromkeys(labels)
        while len(self.labels_seen) > MEMBERS_LIMIT:
            del self.labels_seen[next(iter(self.labels_seen))]

    def _ail(self, peer: bytes, sick: tuple[tuple[str, str], ...]) -> None:
        for key in sick:
            if peer in self._hosts.get(key, ()):
                self._sick.setdefault(key, {})[peer] = None

    def _add_host(self, peer: bytes, key: tuple[str, str], digest: bytes) -> None:
        if key in self._has_rivals:
            del self._has_rivals[key]
        if key not in self._hosts:
            self._hosts[key], self._digests[key] = {}, {}
            self._versions.setdefault(key[0], {})[key[1]] = None
        hosts, digests = self._hosts[key], self._digests[key]
        if peer not in hosts:
            hosts[peer] = digest
            digests[digest] = digests.get(digest, 0) + 1
            if digests[digest] == 1:
                self._keys_of_digest.setdefault(digest, {})[key] = None

    def _unhost(self, peer: bytes, keys: tuple[tuple[str, str], ...]) -> None:
        for key in keys:
            if key in self._has_rivals:
                del self._has_rivals[key]
            if self.quoted.get(key, {}).pop(peer, None) and not self.quoted[key]:
                del self.quoted[key]
            hosts = self._hosts.get(key)
            digest = None if hosts is None else hosts.pop(peer, None)
            if digest is not None:
                self._digests[key][digest] -= 1
                if not self._digests[key][digest]:
                    del self._digests[key][digest], self._keys_of_digest[digest][key]
                    if not self._keys_of_digest[digest]:
                        del self._keys_of_digest[digest]
            if digest is not None and not hosts:
                del self._hosts[key], self._digests[key], self._versions[key[0]][key[1]]
                if not self._versions[key[0]]:
                    del self._versions[key[0]]
            sick = self._sick.get(key)
            if sick is not None and sick.pop(peer, NEVER) is None and not sick:
                del self._sick[key]

    def is_here(self, peer: bytes) -> bool:
        """Return whether a peer is this one or a live member."""
        return peer == self._me or peer in self.members

    def is_gone(self, peer: bytes) -> bool:
        """Return whether a peer was a member or has been revoked, and is not live now."""
        return (peer in self._names or self.is_revoked(peer)) and not self.is_here(peer)

    def has_departed(self, peer: bytes) -> bool:
        """Return whether a peer has left in an orderly way, and has not come back."""
        return peer in self._departed

    def is_revoked(self, peer: bytes) -> bool:
        """Return whether a peer is known to have been revoked, so that it cannot come back."""
        return peer in self._outbox.forsaken or peer in self._trust.outcasts

    def revoked(self) -> tuple[bytes, ...]:
        """Return the peers that are known to have been revoked."""
        return (*self._outbox.forsaken, *self._trust.outcasts)

    def name_of(self, peer: bytes) -> str:
        """Return the name under which a peer is shown to users."""
        name = self._names.get(peer) or self._remembered.get(peer)
        return name or (self.own_name if peer == self._me else text_id(peer))

    def acquaintances(self) -> tuple[bytes, ...]:
        """Return the peers that are members or may return, also from before this peer restarted."""
        return tuple(self._names | self._remembered)

    def is_cut_off(self) -> bool:
        """Return whether this peer seems to be on the minority side of a network split.

        That is so if more peers have vanished without saying goodbye than are reachable.
        """
        away = [it for it in self.acquaintances() if not self.is_here(it)]
        silent = [it for it in away if not (self.has_departed(it) or self.is_revoked(it))]
        return len(silent) > len(self.everybody())

    def everybody(self) -> tuple[bytes, ...]:
        """Return this peer and the live members."""
        return (self._me, *self.members)

    def hosts(self, skill: str, version: str, requires: tuple[str, ...] = ()) -> list[bytes]:
        """Return the live peers that host a skill and have these labels."""
        hosts = self._hosts.get((skill, version), ())
        return [peer for peer in hosts if not self.lacks(peer, (skill, version), requires)]

    def able(self, skill: str, version: str, requires: tuple[str, ...] = ()) -> list[bytes]:
        """Return the hosts with these labels at which the skill is healthy."""
        sick = self._sick.get((skill, version), ())
        return [peer for peer in self.hosts(skill, version, requires) if peer not in sick]

    def agents_at(self, peer: bytes, key: tuple[str, str]) -> tuple[AgentAdvert, ...]:
        """Return the agents that have a skill at a host, as far as it has named them."""
        advert = self._advert_at(peer, key)
        return () if advert is None else advert.agents

    def _advert_at(self, peer: bytes, key: tuple[str, str]) -> SkillAdvert | None:
        return self._adverts[peer].get(key) if peer in self._adverts else None

    def agent_for(self, peer: bytes, key: tuple[str, str]) -> str:
        """Return the name of a host's only non-quoting agent for a skill, or "" if not unique.

        With several such agents, only an attempt's outcome shows which of them has run it.
        """
        names = {it.name for it in self.agents_at(peer, key) if not it.quotes}
        return names.pop() if len(names) == 1 else ""

    def rivals(self, key: tuple[str, str]) -> tuple[str, ...]:
        """Return the names of the agents that have a skill at live hosts, if there are several."""
        hosts = self._hosts.get(key, ())
        names = {it.name: None for peer in hosts for it in self.agents_at(peer, key)}
        return tuple(names) if len(names) > 1 else ()

    def lacks(self, peer: bytes, key: tuple[str, str], requires: Labels) -> list[str]:
        """Return the required labels that a host lacks for a skill.

        A host may have several groups of slots for the skill. The group that lacks fewest counts.
        """
        if not requires:
            return []
        advert = self._advert_at(peer, key)
        groups = ((),) if advert is None else advert.label_sets or (self._labels[peer],)
        wanted = host_labels(requires)
        if len(wanted) < len(requires) and self._lacks_agent(peer, key, requires):
            return [label for label in requires if label not in wanted]
        return min(
            ([it for it in requires if it in wanted and it not in has] for has in groups), key=len
        )

    def _lacks_agent(self, peer: bytes, key: tuple[str, str], requires: Labels) -> bool:
        """Return whether some labels name an agent that a host does not have."""
        agents = self.agents_at(peer, key)
        return bool(named_agent(requires)) and not any(
            admits_agent(requires, it.name) for it in agents
        )

    def has_rivals(self, key: tuple[str, str]) -> bool:
        """Return whether agents of different names have a skill."""
        if (known := self._has_rivals.get(key)) is None:
            known = bool(self.rivals(key))
            if key in self._hosts:
                self._has_rivals[key] = known
        return known

    # Skills.

    def newest(self, skill: str, peer: bytes = b"", requires: tuple[str, ...] = ()) -> str | None:
        """Return the highest version that any peer (or `peer`) with these labels hosts, or None.

        A version that is healthy at some host is preferred to one that is healthy nowhere. If an
        operator has set the skill's current version, no other one counts.
        """
        versions = list(self._versions.get(skill, ()))
        if skill in self.current:
            versions = [version for version in versions if version == self.current[skill]]
        if len(versions) == 1 and not peer and not requires and self._hosts[skill, versions[0]]:
            return versions[0]
        found: list[tuple[bool, Order, str]] = []
        for version in versions:
            hosts = self._hosts[skill, version]
            fit = [
                p
                for p in hosts
                if peer in (b"", p) and not self.lacks(p, (skill, version), requires)
            ]
            if fit:
                sick = self._sick.get((skill, version), {})
                is_well = any(each not in sick for each in fit)
                found.append((is_well, version_order(version), version))
        return max(found)[2] if found else None

    def is_hosted(self, skill: str, version: str, peer: bytes = b"") -> bool:
        """Return whether any live peer, or `peer`, hosts a version."""
        hosts = self._hosts.get((skill, version))
        return hosts is not None and (not peer or peer in hosts)

    def is_replaced(self, skill: str, version: str, peer: bytes = b"") -> bool:
        """Return whether the calls of a skill's version should move to another version.

        That is so if nobody hosts it or an operator has made another current, and another is
        hosted.
        """
        if self.is_hosted(skill, version, peer) and self.current.get(skill, version) == version:
            return False
        return self.newest(skill, peer) is not None

    def holds_back(self, skill: str, version: str) -> bool:
        """Return whether an operator has made a lower version of a skill the current one."""
        return skill in self.current and version_order(self.current[skill]) < version_order(version)

    def near(self, skill: str) -> list[str]:
        """Return up to three hosted skills with a similar name."""
        names = list(dict.fromkeys(name for name, _ in self._hosts))
        return difflib.get_close_matches(skill[:128], names, n=3)

    def versions(self, skill: str) -> list[str]:
        """Return every hosted version of a skill as ``name@version``, highest first."""
        found = list(self._versions.get(skill, ()))
        return [f"{skill}@{each}" for each in sorted(found, key=version_order, reverse=True)]

    def own_skills(self) -> frozenset[tuple[str, str]]:
        """Return the names and versions of the skills that this peer hosts."""
        return frozenset(self._own)

    def names(self) -> list[str]:
        """Return the names of all hosted skills."""
        return sorted({name for name, _ in self._hosts})

    def digest_of(self, skill: str, version: str, peer: bytes = b"") -> bytes | None:
        """Return the digest of a hosted skill's spec, or None if it has no host.

        With `peer`, only that peer counts. Otherwise it is this peer's spec, or else the commonest.
        """
        hosts = self._hosts.get((skill, version))
        if not hosts:
            return None
        if peer:
            return hosts.get(peer)
        if self._me in hosts:
            return hosts[self._me]
        digests = self._digests[skill, version]
        return max(sorted(digests), key=digests.__getitem__)

    def known(self, digest: bytes) -> KnownSkill | str | None:
        """Return the compiled skill for a digest, why it is unusable, or None if not fetched."""
        known = self._known.get(digest)
        if known is not None:
            return known
        spec = self._specs.get(digest)
        if spec is None:
            return None
        try:
            known = KnownSkill(spec, self._compile)
        except (ValueError, TypeError, RecursionError) as error:
            known = f"the schema of {spec.name}@{spec.version} does not compile: {error}"
        if len(self._known) >= SPECS_LIMIT + len(self._keys_of_digest):
            self._known.clear()
        self._known[digest] = known
        return known

    def skill(self, name: str, version: str, peer: bytes = b"") -> KnownSkill | None:
        """Return a hosted skill if its spec has been fetched and is usable."""
        digest = self.digest_of(name, version, peer)
        known = self.known(digest) if digest is not None else None
        return known if isinstance(known, KnownSkill) else None

    def remembered(self, name: str, version: str) -> KnownSkill | None:
        """Return a skill's version from its last stored spec, or None if there is no usable one."""
        digest = self._latest.get((name, version))
        known = self.known(digest) if digest is not None else None
        return known if isinstance(known, KnownSkill) else None

    def hosted_or_remembered(self, name: str, version: str) -> KnownSkill | None:
        """Return a skill as it is hosted now, or else as it was last stored."""
        return self.skill(name, version) or self.remembered(name, version)

    def read_subscriptions(self) -> None:
        """Rebuild `subscriptions` and `reactions` from the specs of the skills.

        If several skills declare the same one, it belongs to the first of them by name.
        """
        self.subscriptions.clear()
        self.reactions.clear()
        self.reacting_agents.clear()
        self.renames = Renames()
        names = sorted(self.subscribers)
        skills = {name: variants for name in names if (variants := self.variants(name))}
        # Events become tasks also while their workers are away, so that they count as a backlog.
        for name in [name for name in names if name in self.waiting and name not in skills]:
            if known := self.remembered(name, self.waiting[name].version):
                skills[name] = [Variant(known, "")]
        for skill, variants in skills.items():
            for known, _ in variants:
                self.renames.read(known)
                for terms in known.subscriptions:
                    self.subscriptions.setdefault((terms.topic, terms.name), (skill, terms))
                for reaction in known.reactions:
                    self.reactions.setdefault(reaction.name, (skill, reaction))
                    self.reacting_agents.setdefault(reaction.name, known.agent)
        self.clashes = clashes_among(each for each in skills.values() if each[0].host)

    def variants(self, skill: str, version: str = "") -> list[Variant]:
        """Return the distinct usable specs that hosts have for a version, by default the newest.

        The spec that `digest_of` chooses comes first.
        """
        version = version or self.newest(skill) or ""
        hosts: dict[bytes, bytes] = {}
        for peer, digest in reversed(self._hosts.get((skill, version), {}).items()):
            hosts.setdefault(digest, peer)
            if len(hosts) == len(self._digests[skill, version]):
                break
        first = self.digest_of(skill, version)
        return [
            Variant(known, self.name_of(hosts[digest]))
            for digest in sorted(hosts, key=lambda digest: (digest != first, digest))
            if isinstance(known := self.known(digest), KnownSkill)
        ]

    @property
    def lacks_specs(self) -> bool:
        """Whether a host has a skill whose spec has yet to arrive."""
        return bool(self._wanted)

    def own_reactions(self) -> list[ReactionTerms]:
        """Return the reactions that this peer's skills declare."""
        return [terms for spec in self._own.values() for terms in reactions_in(spec)]

    def actor_of(self, name: str, version: str) -> ActorTerms | None:
        """Return the actor that a skill belongs to, if any. "" stands for the newest version."""
        version = version or self.newest(name) or self.last_version(name) or ""
        known = self.hosted_or_remembered(name, version)
        return None if known is None else known.actor

    def queue(self, name: str) -> KnownSkill | None:
        """Return the newest version of a skill if that is a queue."""
        known = self.hosted_or_remembered(name, self.newest(name) or self.last_version(name) or "")
        return known if known is not None and known.queue is not None else None

    def is_strict(self, name: str, version: str, began_in: int) -> bool:
        """Return whether a skill's run, begun in mesh version `began_in`, is a strict workflow."""
        known = self.hosted_or_remembered(name, version)
        return known is not None and known.is_workflow and is_strict(known.strict, began_in)

    def wants_index(self, name: str) -> bool | None:
        """Return whether a skill's `last_version` asks for a text index, or None if not known."""
        version = self.last_version(name)
        known = None if version is None else self.hosted_or_remembered(name, version)
        return None if known is None else known.wants_index

    def last_version(self, name: str) -> str | None:
        """Return the version of a skill to assume without a host, or None if none is known.

        That is the operator's current one, else the one whose calls wait for workers, else the
        highest that is stored.
        """
        if name in self.current:
            return self.current[name]
        if name in self.waiting:
            return self.waiting[name].version
        versions = [version for each, version in self._latest if each == name]
        return max(versions, key=version_order, default=None)

    def spec(self, name: str, version: str) -> SkillSpec | None:
        """Return a skill's spec if it is known. This changes no state."""
        digest = self.digest_of(name, version) or self._latest.get((name, version), b"")
        return self._specs.get(digest)

    def specs(self, name: str, version: str) -> list[SkillSpec]:
        """Return the known specs of a skill, which its hosts may declare differently."""
        digests = dict.fromkeys(self._hosts.get((name, version), {}).values())
        return [self._specs[digest] for digest in digests if digest in self._specs]

    def output_schema(self, name: str, version: str) -> bytes:
        """Return a skill's output schema, or ``{}`` if it is not known. This changes no state."""
        spec = self.spec(name, version)
        return b"{}" if spec is None or not spec.output_schema else spec.output_schema

    def fault_of_schema(self, schema: bytes) -> str:
        """Return why a schema does not compile, or "" if it does."""
        if schema in ANYTHING:
            return ""
        try:
            self._compile(schema)
        except (ValueError, TypeError, RecursionError) as error:
            return f"it is not a valid JSON Schema: {error}"
        return ""

    # Fetching specs.

    def want(self, digest: bytes, now: int) -> None:
        """Request a spec that is not here. If it has been requested, cut its back-off short."""
        if digest in self._specs:
            return
        if (wanted := self._wanted.get(digest)) is not None:
            wanted.again_at = min(wanted.again_at, now + self._parameters.describe_again_ns)
            return
        self._wanted[digest] = _Wanted()
        self._ask(digest, now)

    def _advertisers(self, digest: bytes) -> list[bytes]:
        hosts = [self._hosts[key] for key in self._keys_of_digest.get(digest, ())]
        found = [peer for each in hosts for peer in each if each[peer] == digest]
        return list(dict.fromkeys([peer for peer in found if peer != self._me]))

    def _ask(self, digest: bytes, now: int) -> None:
        peers = self._advertisers(digest)
        if not peers:
            del self._wanted[digest]
            return
        wanted = self._wanted[digest]
        self._outbox.send(peers[wanted.asked % len(peers)], DescribeSkill(digest), prompt=True)
        wanted.asked += 1
        pause = self._parameters.describe_again_ns << min(wanted.asked - 1, 8)
        wanted.again_at = now + pause

    def describe(self, link: bytes, message: DescribeSkill) -> None:
        """Answer a peer's request for a spec."""
        spec = self._specs.get(message.digest)
        if spec is not None:
            encoded = msgspec.msgpack.encode(spec)
            if len(encoded) <= SKILL_SPEC_LIMIT:
                self._outbox.send(link, SkillDescribed(message.digest, encoded), prompt=True)

    def described(self, link: bytes, message: SkillDescribed) -> bool:
        """Handle a skill's spec that has arrived, and return whether it was requested and is valid.

        A valid spec is stored if a member that may host it still advertises it. The sender of an
        invalid one is blamed.
        """
        if message.digest not in self._wanted:
            return False
        try:
            spec = _decoder.decode(message.spec)
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
            self._outbox.blame(link, "a skill's spec that does not decode")
            return False
        if spec.digest() != message.digest:
            self._outbox.blame(link, "a skill's spec that is not what was asked for")
            return False
        del self._wanted[message.digest]
        self._screen_all(message.digest, spec)
        # A stored spec stands in for absent hosts, so a member that may host it must vouch for it.
        if self._advertisers(message.digest):
            self.keep(spec)
            self._outbox.persist(SpecRecorded(spec))
        return True

    def keep(self, spec: SkillSpec) -> None:
        """Remember a spec that is on disk. If too many have no host, evict the oldest of those."""
        digest = spec.digest()
        self._specs[digest] = spec
        self._kept[digest] = None
        self._latest[spec.name, spec.version] = digest
        if INDEX_TEXT.encode() in spec.input_schema:
            self.indexed[spec.name] = None
        if has_scoped_limits(spec):
            self.limited[spec.name] = None
        if SUBSCRIPTIONS.encode() in spec.input_schema or REACTIONS in spec.input_schema:
            self.subscribers[spec.name] = None
        if len(self._kept) > SPECS_LIMIT + len(self._keys_of_digest):
            used = {*self._keys_of_digest, *(each.digest() for each in self.waiting.values())}
            unused = [d for d in self._kept if d not in used]
            for old in unused[: max(1, len(unused) // 2)]:
                self._drop(old)
            indexed = {name: None for name, _ in self._latest if name in self.indexed}
            self.indexed.clear()
            self.indexed |= indexed
            names = [each.name for each in self._specs.values()]
            self.limited = {name: None for name in names if name in self.limited}
            self.subscribers = {name: None for name in names if name in self.subscribers}

    def _drop(self, digest: bytes) -> None:
        del self._kept[digest]
        self._known.pop(digest, None)
        spec = self._specs.pop(digest, None)
        if spec is not None and self._latest.get((spec.name, spec.version)) == digest:
            del self._latest[spec.name, spec.version]

    def kept(self) -> list[SkillSpec]:
        """Return the stored skill specs, which a snapshot of the journal has to include."""
        return [self._specs[digest] for digest in self._kept if digest in self._specs]

    def wake(self, now: Now) -> None:
        """Repeat the requests for skills' specs that other peers have not answered."""
        mono = now.monotonic_ns
        due = [digest for digest, wanted in self._wanted.items() if wanted.again_at <= mono]
        for digest in due[:ASKED_AT_ONCE]:
            self._ask(digest, mono)

    def work_lists(self) -> WorkLists:
        """Return the specs that are being asked for."""
        return (self._wanted,)

    def deadline(self) -> int:
        """Return when the next unanswered request for a spec is repeated, or `NEVER`."""
        if not self._wanted:
            return NEVER
        return min(wanted.again_at for wanted in self._wanted.values())
