"""Validates, records, queues and acknowledges submitted tasks.

A submission is accepted or refused as a whole, and `Checks` changes nothing. If a workflow calls a
skill that the mesh has known but nobody hosts at the moment, the call is accepted and waits in its
queue.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter

import msgspec

from mesh.definitions.limits import CHAIN_TASKS, PEOPLE
from mesh.definitions.panel_labels import BIDS, panel_labels
from mesh.definitions.quantities import size_text
from protocols import sources
from protocols.board_vectors import extended
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.bounds import (
    NO_SKILL_TERMS,
    NO_TERMS,
    UNBOUND,
    ActorPrefixes,
    ActorTerms,
    Bounds,
    Budget,
)
from protocols.tasks.causes import passed_on, vector_in, with_vector
from protocols.tasks.commands import NOBODY, SubmitTasks, TaskSpec
from protocols.tasks.context import LeaderContext
from protocols.tasks.events import SubmissionRefused, TasksAccepted
from protocols.tasks.fingerprints import fingerprint, matches_unsorted
from protocols.tasks.ids import (
    LOCAL,
    Ids,
    keyed_id,
    with_hint,
)
from protocols.tasks.lifecycle.addressing import (
    address_of,
    as_turn,
    chain_below,
    check_id,
    turn_id,
    turn_of,
)
from protocols.tasks.lifecycle.direct import waits_for_peer
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.private_keys import KeyUser, foreign_key, user_of
from protocols.tasks.messages import (
    Question,
)
from protocols.tasks.options import (
    NUMBER_LIMIT,
    QUEUE,
    TRACE_LIMIT,
    Call,
    envelope_of,
    fault_of_bid_limits,
    fault_of_options,
    fault_of_queue_options,
    leaves_version_open,
    likeness_of,
    stated_in,
)
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.records import (
    Accepted,
    Envelope,
    WorkflowStatus,
)
from protocols.tasks.routing.resender import RETRY_NS
from protocols.tasks.skill_specs import KnownSkill, fault_of
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.head_starts import HeadStarts
from protocols.tasks.state.local_store import Acceptance, LocalStore
from protocols.tasks.state.mailbox import unread_in_words
from protocols.tasks.state.people import KNOWN, VERSION, question_of
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.schedule import SCHEDULE, SCHEDULING, schedule_of
from protocols.tasks.state.steps import Steps
from protocols.tasks.state.task import FINISHED, Task
from protocols.tasks.state.timers import Timers
from protocols.trace_context import is_sampled

STRATEGIES = ("auction", "board", "direct", "least_loaded")
BUSY_RETRY_NS = 100 * MILLISECOND_NS
PROMOTION_RETRY_NS = 10 * MILLISECOND_NS
"""How soon a handler on the fast path calls an actor again, once its task is being replicated."""
HINTS = 8
"""The maximum number of names that a refusal suggests."""
KEY_LIMIT = 256


class InputRefused(Refused):
    """A submission was refused because of one of its tasks, which `index` names."""

    def __init__(self, index: int, kind: str, message: str) -> None:
        super().__init__(kind, message)
        self.index = index


def refusal_of(request: int, refused: Refused) -> SubmissionRefused:
    """Return the event that reports a submission which is refused asynchronously."""
    index = refused.index if isinstance(refused, InputRefused) else -1
    retry_ns = refused.retry_after_ns or 0
    return SubmissionRefused(request, refused.kind, refused.message, retry_ns, index)


class Planned(msgspec.Struct):
    """A task that is about to be accepted. Its id is "" if it is generated on acceptance."""

    task: str
    spec: TaskSpec


class Group(msgspec.Struct):
    """Consecutive tasks that were submitted with the same options."""

    envelope: Envelope
    known: KnownSkill | None
    """None for existing tasks, which were not validated again."""
    tasks: list[Planned]

    @property
    def is_new_work(self) -> bool:
        """Whether the tasks are neither known to exist already, nor children of running work."""
        return self.known is not None and not self.envelope.parent


class Submissions:
    """Accepts the tasks of one submission, all or none."""

    def __init__(
        self,
        context: LeaderContext,
        ids: Ids,
        pools: Pools,
        gate: Gate,
        outcomes: Outcomes,
        local: LocalStore,
        timers: Timers,
        may_submit: Callable[[str], bool],
    ) -> None:
        self.ids = ids
        self._me = context.me
        self._leaders = context.leaders
        self._store = context.store
        self.partitions = context.partitions
        self._pools = pools
        self._gate = gate
        self._outcomes = outcomes
        self._local = local
        self._timers = timers
        self._catalogue = context.catalogue
        self._outbox = context.outbox
        self.checks = Checks(context, may_submit)
        self._parameters = context.parameters
        self.head_starts = HeadStarts()

    @property
    def chain_tasks(self) -> int:
        """The limit on the tasks of a chain that states none."""
        return self._parameters.chain_tasks or CHAIN_TASKS

    def call(self, parent: Task, specs: tuple[TaskSpec, ...], now: Now) -> list[str] | None:
        """Accept a handler's calls, or a schedule's runs, in the parent's partition.

        Returns:
            The ids of the children. New ones have the places in `specs` as askers, and existing
                ones do not yet. None if a skill's spec is missing and has been requested.

        Raises:
            Refused: Nothing has changed.
        """
        placed = [
            msgspec.structs.replace(spec, id=self.id_below(parent, spec.space, spec.key))
            if spec.key and not spec.place
            else spec
            for spec in specs
        ]
        if (addressed := self.addressed(placed, self._local.hint_below(parent))) is not None:
            placed = list(addressed)
            if not self._local.replicate(parent):
                text = "a task has to be replicated before it calls an actor: try again shortly"
                raise Refused("Busy", text, PROMOTION_RETRY_NS)
        for spec in placed:
            if spec.key and not self.partitions.page_in_beside(
                parent, spec.id or keyed_id(spec.space, spec.key), now
            ):
                raise Refused(
                    "Busy", "the task of this key is still being loaded: try again", BUSY_RETRY_NS
                )
        command = SubmitTasks(0, tuple(placed))
        planned = self.checks.plan(command, now)
        if isinstance(planned, bytes):
            self._catalogue.want(planned, now.monotonic_ns)
            return None
        return self.accept(
            command,
            planned,
            parent.partition,
            parent.accepted_by,
            now,
            self._local.hint_below(parent),
        )

    def is_for_actor(self, call: Call) -> bool:
        """Return whether a call's skill belongs to an actor."""
        return self._actor_of(call) is not None

    def has_no_retries(self, call: Call) -> bool:
        """Return whether a call is for a plain skill, and its child would get no retries."""
        known = self._catalogue.hosted_or_remembered(
            call.skill, _version_for(call, self._catalogue) or ""
        )
        if known is None or known.is_workflow:
            return False
        return not (known.spec.retries if call.retries < 0 else call.retries)

    def _actor_of(self, call: Call | TaskSpec) -> ActorTerms | None:
        return self._catalogue.actor_of(call.skill, _version_for(call, self._catalogue) or "")

    def addressed(self, specs: Sequence[TaskSpec], hint: str = "") -> tuple[TaskSpec, ...] | None:
        """Return the specs with actor calls given their turns' ids, or None without actor calls.

        With a `hint`, those calls become stand-ins in that hint's partition instead.

        Raises:
            Refused: A call has no valid key for its actor.
        """
        alike = dict(zip(map(_target_of, specs), specs, strict=True))
        actors = {target: self._actor_of(spec) for target, spec in alike.items()}
        if not any(actors.values()):
            return None
        found = list(specs)
        for index, spec in enumerate(specs):
            if (actor := actors[_target_of(spec)]) is None:
                continue
            try:
                turn = turn_id(address_of(spec, actor), spec.key, self.ids)
            except Refused as refused:
                raise _refused(index, refused.kind, refused.message) from None
            if hint:
                # Actors may send each other messages for ever, so these do not count as nested.
                found[index] = msgspec.structs.replace(
                    spec, id=spec.id or self.ids.next(hint), stands_for=turn,
                    depth=0 if spec.is_one_way else spec.depth,
                )  # fmt: skip
            else:
                found[index] = msgspec.structs.replace(spec, id=turn)
        return tuple(found)

    def check_actors(self, specs: Sequence[TaskSpec], allowed: ActorPrefixes) -> None:
        """Refuse calls of actors that their caller's token does not name."""
        for index, spec in enumerate(specs):
            if (actor := self._actor_of(spec)) is None:
                continue
            address = address_of(spec, actor)
            if not address.is_among(allowed):
                text = f"this token may not address the actor {address.name}: use one that names it"
                text += " in --actors"
                raise _refused(index, "Forbidden", text)

    def accept_checked(
        self, spec: TaskSpec, envelope: Envelope, partition: int, by: bytes, now: Now
    ) -> Task:
        """Accept a task that another leader has validated. The outbox must not be full."""
        group = Group(envelope, None, [Planned(spec.id, spec)])
        self.accept(SubmitTasks(0, (spec,)), [group], partition, by, now)
        return self._store.tasks[spec.id]

    def id_below(self, parent: Task, space: str, key: str) -> str:
        """Return the task id for an idempotency key, chosen to lie in `parent`'s partition.

        A schedule's runs get their ids in this way. Such a key is unique only within that
        partition.
        """
        return with_hint(keyed_id(space, key), self._local.hint_below(parent))

    def accept(
        self,
        command: SubmitTasks,
        groups: list[Group],
        partition: int,
        by: bytes,
        now: Now,
        hint: str = "",
    ) -> list[str]:
        """Accept validated tasks locally or in a partition that this peer leads. Return their ids.

        `by` is the peer at which their run was submitted.

        Raises:
            Refused: the replicas are slow, and nothing has changed.
        """
        ids: list[str] = []
        accepted: list[Acceptance] = []
        store, outbox = self._store, self._outbox
        if outbox.is_full_for(partition):
            raise Refused(
                "Busy",
                "too many writes are waiting for the disks of the replicas: try again shortly",
                BUSY_RETRY_NS,
            )
        mark, partitions = outbox.mark(), {partition}
        for group in groups:
            envelope = group.envelope
            # A turn has been counted with its stand-in, and no limit holds a question up.
            if envelope.cause and group.known is not None and envelope.skill != PEOPLE:
                envelope = self.head_starts.limited(envelope, len(group.tasks), self.chain_tasks)
            parent = store.tasks.get(envelope.parent) if envelope.parent else None
            if command.voting_ms or (parent is not None and parent.envelope.sources):
                envelope = msgspec.structs.replace(envelope, sources=sources.of_peers(self._me))
            is_awaited = command.is_awaited or (parent is not None and parent.is_awaited)
            is_awaited = is_awaited and partition == LOCAL
            pool = self._pools.of(envelope)
            pool.known = group.known or pool.known
            entries: list[tuple[Task, Accepted | None]] = []
            for planned in group.tasks:
                spec = planned.spec
                entry: Accepted | None
                there = store.tasks.get(planned.task) if planned.task else None
                if there is None or there.is_unasked:
                    print_ = fingerprint(spec.skill, spec.input) if spec.key else b""
                    task = Task(
                        planned.task or self.ids.next(hint), envelope, pool, spec.input, spec.key,
                        spec.weight_us, print_, now.wall_ns, by,
                    )  # fmt: skip
                    # An id that a peer drew has run nowhere else, except on the fast path.
                    task.is_fresh = not planned.task or not (planned.spec.key or is_awaited)
                    task.is_awaited = is_awaited
                    task.partition = partition if there is None else there.partition
                    self._add(task, spec, there is not None, now)
                    entry = Accepted(
                        task.id, spec.input, spec.key, spec.weight_us, spec.place, is_awaited,
                        spec.fingerprint,
                    )  # fmt: skip
                else:
                    task, entry = there, self._joined(there, spec)
                task.voting_ms, task.is_independent = command.voting_ms, command.is_independent
                ids.append(task.id)
                entries.append((task, entry))
                partitions.add(task.partition)
            accepted.append((envelope, is_awaited, entries))
            self._pools.touch(pool)
        self._local.accepted(accepted, now)
        for event in _accepted(command.request, ids, groups, self._leaders.copies(partition)):
            outbox.emit(event)
        outbox.rests_on(mark, *partitions)
        return ids

    def _add(self, task: Task, spec: TaskSpec, is_anew: bool, now: Now) -> None:
        if is_anew:
            replace(self._store, task)
        else:
            self._store.add(task)
        if spec.place:
            self._store.ask(task.id, (spec.parent, spec.place))
        if task.envelope.stands_for:
            self._outcomes.wait_for_shared(task)
        elif task.envelope.skill == PEOPLE:
            self._outcomes.put_to_people(task)
        else:
            self._gate.enter(task)
        if task.envelope.queue_age_ms:
            self._timers.queue_age(task, now)
        if task.expires_wall:
            self._set_deadline(task, now)

    def _joined(self, task: Task, spec: TaskSpec) -> Accepted | None:
        """Join a submission to an existing task, and return the entry to record, if any."""
        if task.state in FINISHED:
            self._outcomes.tell_again(task)
            return None
        self._gate.recheck(self._local.resubmitted(task))
        if spec.place or (task.id not in self._store.askers and not task.envelope.parent):
            return None
        is_new = self._store.ask(task.id, (spec.parent, ""))
        return Accepted(task.id, spec.input, spec.key, 0) if is_new else None

    def _set_deadline(self, task: Task, now: Now) -> None:
        remaining = task.envelope.deadline_wall_ns - now.wall_ns
        self._timers.deadline(now.monotonic_ns + max(remaining, 0), task)

    def resume(self, task: Task, now: Now) -> None:
        """Set the deadline of a restored or redriven task, and mark its pool for scheduling."""
        self._timers.queue_age(task, now)
        if task.expires_wall:
            self._set_deadline(task, now)
        self._pools.touch(pool_of(task))


_target_of = attrgetter("skill", "version", "is_version_implied", "strategy", "to", "requires")
"""Returns the fields that `_version_for` depends on."""


def _version_for(call: Call | TaskSpec, catalogue: Catalogue) -> str | None:
    """Return the version that a call names, or else the newest one at the peers that it allows."""
    to, newest = call.to if call.strategy == "direct" else b"", catalogue.newest
    named = _named_version(call, catalogue)
    return named or newest(call.skill, to, call.requires) or newest(call.skill, to)


def _named_version(call: Call | TaskSpec, catalogue: Catalogue) -> str:
    """Return the version that a call asks for. That of a function gives way to a rollback."""
    gives_way = call.is_version_implied is True and catalogue.holds_back(call.skill, call.version)
    return catalogue.current[call.skill] if gives_way else call.version


def _accepted(
    request: int, ids: list[str], groups: list[Group], copies: int
) -> Iterator[TasksAccepted]:
    """Yield the one event that answers a request. Without a request, each trace gets its own."""
    if not groups:
        yield TasksAccepted(request, (), "", "", sampled=is_sampled(""))
    done = 0
    for _, alike in groupby(groups, lambda group: request or group.envelope.traceparent[3:35]):
        together = list(alike)
        first, count = together[0].envelope, sum([len(group.tasks) for group in together])
        trace = first.traceparent
        yield TasksAccepted(
            request, tuple(ids[done : done + count]), first.skill, trace[3:35], first.parent,
            trace[36:52], is_sampled(trace), first.tracestate, copies, first.submitted_by,
        )  # fmt: skip
        done += count


class Checks:
    """Validates tasks before they are accepted, without changing anything."""

    def __init__(self, context: LeaderContext, may_submit: Callable[[str], bool]) -> None:
        """Set up the checks. `may_submit(parent)` is False for calls that a drain refuses."""
        self._parameters = context.parameters
        self._store = context.store
        self._catalogue = context.catalogue
        self._may_submit = may_submit
        self._version = context.version

    def plan(self, command: SubmitTasks, now: Now, has_ids: bool = True) -> list[Group] | bytes:
        """Return the validated tasks of a submission, or the digest of a spec that is missing.

        Raises:
            Refused: with the reason; nothing has changed.
        """
        specs = command.tasks
        if len(specs) > self._parameters.batch_tasks:
            most = self._parameters.batch_tasks
            raise Refused(
                "TooLarge",
                f"{len(specs)} tasks are too many for one submission; submit at most {most}",
            )
        known = [self._existing(spec) for spec in specs] if command.again else [None] * len(specs)
        self._check_room([spec for spec, there in zip(specs, known, strict=True) if there is None])
        groups: list[Group] = []
        batch: dict[str, TaskSpec] = {}
        likeness: tuple[object, ...] = ()
        for index, spec in enumerate(specs):
            there = known[index]
            if there is not None:
                # An existing task needs no check, and its skill may not be hosted again yet.
                planned = self._keyed(index, spec, batch) if spec.key else Planned(spec.id, spec)
                envelope = msgspec.structs.replace(there.envelope, parent=spec.parent)
                if not groups or groups[-1].known is not None or groups[-1].envelope != envelope:
                    groups.append(Group(envelope, None, []))
                groups[-1].tasks.append(planned)
                likeness = ()
                continue
            like = likeness_of(spec)
            if like != likeness:
                made = _in_own_trace(groups, spec, like, likeness) or self.group(index, spec, now)
                if isinstance(made, bytes):
                    return made
                likeness = like
                groups.append(made)
            group = groups[-1]
            assert group.known is not None, "a task that is checked follows one that is not"
            if not 0 <= spec.weight_us <= NUMBER_LIMIT:
                raise _refused(
                    index,
                    "InvalidInput",
                    f"the task's weight must be from 0 to {NUMBER_LIMIT} microseconds",
                )
            if len(spec.input) > (most := group.known.input_limit):
                raise _refused(
                    index, "TooLarge",
                    f"an input of {size_text(len(spec.input), most)} is over the limit of "
                    f"{size_text(most)}; store it as a blob, and pass the reference",
                )  # fmt: skip
            fault = fault_of(group.known.check_input, spec.input)
            if fault is None and group.known is KNOWN:
                self.question(index, question_of(spec.input))
            if fault is not None:
                raise _refused(index, "InvalidInput", f"{spec.skill}: {fault}")
            if group.known is SCHEDULING:
                run = SubmitTasks(0, (schedule_of(spec.input).spec(),))
                fired = self.plan(run, now, has_ids=False)
                if isinstance(fired, bytes):
                    return fired
            if (actor := group.known.actor) is not None:
                likeness = ()  # Each turn has its own envelope, which names its actor.
                try:
                    turn = turn_of(spec, actor, (group.envelope.bounds or UNBOUND).chain)
                    if has_ids:
                        check_id(spec, turn.address)
                except Refused as refused:
                    raise _refused(index, refused.kind, refused.message) from None
                group.envelope = as_turn(group.envelope, turn, not spec.version)
            if spec.key:
                group.tasks.append(self._keyed(index, spec, batch))
            else:
                group.tasks.append(Planned(spec.id, spec))
        return groups

    def _existing(self, spec: TaskSpec) -> Task | None:
        there = self._store.tasks.get(spec.id or (spec.key and keyed_id(spec.space, spec.key)))
        return None if there is None or there.is_unasked else there

    def question(self, index: int, question: Question) -> None:
        """Refuse a question whose answer schema is invalid."""
        fault = self._catalogue.fault_of_schema(question.schema)
        if fault:
            raise _refused(index, "InvalidInput", f"the schema of the answer is not valid: {fault}")

    def _check_room(self, specs: list[TaskSpec]) -> None:
        size = sum([len(spec.input) for spec in specs])
        if not specs or self._store.has_room(len(specs), size):
            return
        if size > self._parameters.pending_bytes:
            raise Refused(
                "TooLarge",
                f"the inputs total {size_text(size)}, which is too much at once; submit fewer "
                "together",
            )
        raise Refused(
            "Busy",
            f"the queue is full: {self._store.open_tasks} tasks "
            f"({size_text(self._store.open_bytes)}) are already waiting here; try again when some "
            "have ended",
            BUSY_RETRY_NS,
        )

    def _keyed(self, index: int, spec: TaskSpec, batch: dict[str, TaskSpec]) -> Planned:
        task_id = spec.id or keyed_id(spec.space, spec.key)
        there = self._store.tasks.get(task_id)
        if there is None:
            first = batch.setdefault(task_id, spec)
            if first.principal != spec.principal and self._user_of(spec).is_kept_from(first):
                raise _refused(index, "KeyConflict", foreign_key(spec.key))
            is_same = first is spec or (
                fingerprint(first.skill, first.input) == fingerprint(spec.skill, spec.input)
            )
        elif spec.submitted_by and not spec.parent and there.envelope.principal != spec.principal:
            is_same = False  # A handler may have made a key of a caller's text.
        elif not there.is_unasked and self._user_of(spec).is_kept_from(there.envelope):
            raise _refused(index, "KeyConflict", foreign_key(spec.key))
        else:
            is_same = there.fingerprint == fingerprint(spec.skill, spec.input) or matches_unsorted(
                there.fingerprint, there.input, spec.skill, spec.input
            )
        if not is_same or len(spec.key) > KEY_LIMIT:
            raise key_conflict(index, spec.key)
        return Planned(task_id, spec)

    def _user_of(self, spec: TaskSpec) -> KeyUser:
        """Return for whom a task uses its key. A client that names no principal sees every task."""
        if (parent := self._store.tasks.get(spec.parent)) is not None:
            user = user_of(parent.envelope, spec.shared_key is True)
            return user._replace(principal=spec.principal)
        is_private = bool(spec.parent or spec.principal) and not spec.shared_key
        return KeyUser(spec.principal, is_private, is_always_private=True)

    def group(self, index: int, spec: TaskSpec, now: Now) -> Group | bytes:
        """Validate a task's options, but not its input, and return an empty `Group` for them.

        If the skill's spec has yet to be fetched, return the spec's digest instead.
        """
        parent = self._store.tasks.get(spec.parent)
        if parent is not None and parent.partition == LOCAL and not self._may_submit(parent.id):
            raise Refused("Draining", "this peer is being stopped; submit to another one")
        if spec.strategy not in STRATEGIES:
            choice = ", ".join(STRATEGIES)
            raise _refused(
                index,
                "UnknownStrategy",
                f"the strategy {spec.strategy[:64]!r} is not one of {choice}",
            )
        deepest = 0 if parent is None else parent.bounds_of_new_work().deepest
        most = _least(self._parameters.depth, deepest)
        if spec.depth > most:
            raise _refused(
                index,
                "TooDeep",
                f"calls are nested {spec.depth} deep, and at most {most} levels are allowed",
            )
        if fault := fault_of_options(spec) or fault_of_bid_limits(spec):
            raise _refused(index, *fault)
        is_direct = spec.strategy == "direct"
        to = spec.to if is_direct else b""
        if to == NOBODY:
            text = "no peer is known by the name that `to` gives; `mesh peers` lists them"
            raise _refused(index, "UnknownPeer", text)
        may_wait = parent is not None and parent.envelope.is_workflow
        if is_direct:
            may_wait = waits_for_peer(self._catalogue, parent, to)
        if is_direct and not may_wait and not self._catalogue.is_here(to):
            raise _refused(
                index,
                "UnknownPeer",
                "the peer that `to` names is not alive as this one sees it: it is paused, stopped "
                "or cut off; wait until it is a live peer again, or leave `to` out"
                if spec.to
                else "strategy direct needs `to`, the name of a live peer",
            )
        if spec.skill in (PEOPLE, SCHEDULE):
            own = KNOWN if spec.skill == PEOPLE else SCHEDULING
            return Group(self._envelope(spec, VERSION, b"", own, (), now), own, [])
        version = _version_for(spec, self._catalogue)
        digest = self._catalogue.digest_of(spec.skill, version, to) if version else None
        if version is None or digest is None:
            may_wait |= not is_direct and self._catalogue.waits(spec.skill, spec.version)
            absent = self._absent(spec, to, now) if may_wait else None
            if absent is None:
                raise self._for_now(self._unknown_skill(index, spec, to), spec, now)
            return absent
        known = self._catalogue.known(digest)
        if known is None:
            return digest
        if isinstance(known, str):
            raise _refused(index, "UnknownSkill", known)
        requires = tuple(sorted({*spec.requires, *known.spec.requires}))
        if known.waits_for_workers and not is_direct:
            return self._waiting(spec, known, to, now)
        seen = self._catalogue.labels_seen
        is_awaited = bool(requires) and (
            (may_wait and all(label in seen for label in spec.requires))
            or bool(panel_labels(requires))
        )
        if requires and not is_awaited:
            try:
                self._check_labels(index, f"{spec.skill}@{version}", requires, version, to)
            except Refused as refused:
                raise self._for_now(refused, spec, now) from None
        return Group(self._envelope(spec, version, to, known, requires, now), known, [])

    def _for_now(self, refused: Refused, spec: TaskSpec, now: Now) -> Refused:
        """Have the caller try again if workers for its task may be moving to another peer."""
        wanted = (spec.skill, spec.version, spec.requires)
        if not spec.to and self._catalogue.remote.expected_from(*wanted, now.monotonic_ns):
            refused.retry_after_ns = RETRY_NS
        return refused

    def _absent(self, spec: TaskSpec, to: bytes, now: Now) -> Group | None:
        """Return a group for a skill that has no host now, or None if it was never known."""
        version = _named_version(spec, self._catalogue) or self._catalogue.last_version(spec.skill)
        known = self._catalogue.remembered(spec.skill, version) if version else None
        return None if known is None else self._waiting(spec, known, to, now)

    def _waiting(self, spec: TaskSpec, known: KnownSkill, to: bytes, now: Now) -> Group:
        """Return a group that waits for a fitting host, in any version unless it names one."""
        requires = tuple(sorted({*spec.requires, *known.spec.requires}))
        envelope = self._envelope(spec, known.spec.version, to, known, requires, now)
        is_open = leaves_version_open(spec)
        return Group(msgspec.structs.replace(envelope, is_version_open=is_open), known, [])

    def _check_labels(
        self, index: int, name: str, requires: tuple[str, ...], version: str, to: bytes
    ) -> None:
        """Refuse a task if no live host of its skill has all the required labels."""
        key = (name.removesuffix(f"@{version}"), version)
        hosts = [to] if to else self._catalogue.hosts(*key)
        lacking = [self._catalogue.lacks(peer, key, requires) for peer in hosts]
        if not all(lacking):
            return
        nowhere = [label for label in requires if all(label in lacks for lacks in lacking)]
        who = "that peer" if to else f"no live peer that hosts {name}"
        if nowhere:
            has = "lacks" if to else "has"
            what = f"{who} {has} the label {' or '.join(map(repr, nowhere))}"
        else:
            _, lacks = min((len(lacks), lacks) for lacks in lacking)
            nearest = " and ".join(map(repr, lacks))
            what = f"{who} has all the labels asked for: the one with most of them lacks {nearest}"
        raise _refused(index, "MissingLabel", f"{what}; `mesh peers` shows who has which")

    def _unknown_skill(self, index: int, spec: TaskSpec, to: bytes) -> Refused:
        where = "that peer hosts" if to else "no live peer hosts"
        if not spec.skill:
            return _refused(index, "UnknownSkill", f"no skill name was given{self._known()}")
        wanted = f"{spec.skill[:64]}@{spec.version[:32]}" if spec.version else spec.skill[:64]
        near = self._catalogue.near(spec.skill)
        current = self._catalogue.current.get(spec.skill)
        if current and _named_version(spec, self._catalogue) in ("", current):
            wanted = f"{spec.skill[:64]}@{current}"
            hint = ", which an operator has made the current version; see `mesh queue version`"
        elif spec.skill in near:
            versions = self._catalogue.versions(spec.skill)[:HINTS]
            hint = f"; {'elsewhere ' if to else ''}there is {', '.join(versions)}"
        elif not to and self._catalogue.is_cut_off():
            hint = "; this peer is cut off from most members, which may host it: see `mesh doctor`"
        elif near:
            hint = f"; did you mean {' or '.join(near)}?"
        else:
            hint = self._known()
        text = f"{where} {'no ' if to else ''}{wanted}{hint}"
        return _refused(index, "UnknownSkill", text)

    def _known(self) -> str:
        names = self._catalogue.names()
        if not names:
            return "; no skill is hosted at all"
        more = f" and {len(names) - HINTS} more" if len(names) > HINTS else ""
        return f"; known: {', '.join(names[:HINTS])}{more}"

    def _envelope(
        self,
        spec: TaskSpec,
        version: str,
        to: bytes,
        known: KnownSkill,
        requires: tuple[str, ...],
        now: Now,
    ) -> Envelope:
        if spec.stands_for and known.actor is None:
            return Envelope(
                spec.skill, version, STRATEGIES[0], b"", 0, 0, 0, 0, 0, spec.traceparent,
                spec.parent, spec.depth, spec.space, spec.principal, stands_for=spec.stands_for,
                tags=spec.tags, sensitive=spec.sensitive,
            )  # fmt: skip
        if known.queue is not None and (fault := fault_of_queue_options(spec)):
            raise _refused(0, *fault)
        if requires and panel_labels(requires):
            self._check_panel(spec, known)
        deadline = now.wall_ns + spec.deadline_ms * MILLISECOND_NS if spec.deadline_ms else 0
        shares_turn = spec.shared_key is True and known.actor is not None
        return envelope_of(
            spec,
            cause=self._cause(spec, known),
            vector=self._vector(spec),
            version=version,
            strategy=spec.strategy if known.queue is None else QUEUE,
            to=to,
            timeout_ms=spec.timeout_ms or known.spec.timeout_ms,
            deadline_wall_ns=deadline,
            retries=spec.retries if spec.retries >= 0 else known.spec.retries,
            requires=requires,
            submitter=spec.principal or spec.submitter,
            backoff=spec.backoff or known.backoff,
            stated=stated_in(spec, shares_turn),
            is_workflow=known.is_workflow,
            is_version_open=leaves_version_open(spec) and spec.skill not in (PEOPLE, SCHEDULE),
            retention_ms=known.retention_ms,
            queue_age_ms=known.queue_age_ms,
            bounds=self._bounds(spec, known, now),
            bid_limits=spec.terms and spec.terms.bid_limits,
            worth=spec.terms and spec.terms.worth,
            mesh_version=self._version.number,
            sensitive=spec.sensitive,
        )

    def _check_panel(self, spec: TaskSpec, known: KnownSkill) -> None:
        """Refuse a call of `ctx.consult_all` that could not be placed by a quote."""
        if known.queue is not None or known.actor is not None:
            text = f"{spec.skill} belongs to a queue or an actor, so its agents cannot be consulted"
            raise _refused(0, "InvalidInput", f"{text}: call it with ctx.consult")
        if spec.strategy != "auction":
            text = "ctx.consult_all finds each agent itself: leave out `to` and `strategy`"
            raise _refused(0, "InvalidInput", text)

    def _cause(self, spec: TaskSpec, known: KnownSkill) -> bytes:
        if spec.voter is not msgspec.UNSET:
            return with_vector(spec.voter.cause, b"")
        parent = self._store.tasks.get(spec.parent)
        cause = b"" if parent is None else parent.envelope.cause
        if not (cause or spec.submitted_by or spec.token_budget):
            return b""
        owner = spec.principal if spec.submitted_by and not spec.parent else ""
        return passed_on(
            "call" if known.actor is None else "actor call", cause,
            owner=owner, budget=spec.token_budget, own_entry=spec.own_entry or b"",
        )  # fmt: skip

    def _vector(self, spec: TaskSpec) -> bytes:
        if spec.voter is not msgspec.UNSET:
            return vector_in(spec.voter.cause)
        parent, own = self._store.tasks.get(spec.parent), spec.vector or b""
        return own if parent is None else extended(parent.envelope.vector, own)

    def _bounds(self, spec: TaskSpec, known: KnownSkill, now: Now) -> Bounds | None:
        """Return a task's limits, or None if it has none; it then does not wait at the gate."""
        parent = self._store.tasks.get(spec.parent)
        above = UNBOUND
        if parent is not None and parent.envelope.bounds is not None:
            above = parent.bounds_of_new_work().below(parent.id)
            if not spec.is_one_way:
                above = msgspec.structs.replace(above, chain=chain_below(parent))
            if spec.principal:
                above = msgspec.structs.replace(above, inside=parent.bounds.actor)
        if spec.skill in (PEOPLE, SCHEDULE):
            return Bounds(inside=above.inside)
        token = spec.token_budget
        if token is not None and all(each.principal != token.principal for each in above.budgets):
            above = msgspec.structs.replace(above, budgets=(*above.budgets, token))
        if spec.voter is not msgspec.UNSET:
            above = Bounds(budgets=spec.voter.budgets, asker=spec.voter.asker)
        if spec.terms is None and known.terms == NO_SKILL_TERMS and above == UNBOUND:
            return None
        terms, skill, budgets = spec.terms or NO_TERMS, known.terms, above.budgets
        if terms.after and known.queue is None:
            text = f"after= is only for queues, and {spec.skill} is none: call it from a workflow"
            raise _refused(0, "InvalidInput", f"{text} that has awaited the other tasks")
        if spec.to:
            # The caller wants this peer's own answer (a vote, for example), so skip the cache.
            skill = msgspec.structs.replace(skill, cache_ms=0)
        if BIDS in spec.requires:  # No handler runs, so the skill's limits have nothing to count.
            skill = NO_SKILL_TERMS
        if terms.budget is not None:
            principal = "" if spec.parent or spec.submitted_by else spec.principal
            budgets += (Budget(terms.budget, terms.ask, principal),)
        delayed = now.wall_ns + terms.delay_ms * MILLISECOND_NS if terms.delay_ms else 0
        return Bounds(
            skill,
            max(delayed, terms.at_ms * MILLISECOND_NS),
            budgets,
            _least(above.repeats, terms.repeats or skill.repeats),
            above.run,
            _least(above.deepest, terms.depth and spec.depth + terms.depth),
            chain=above.chain,
            inside=above.inside,
            asker=above.asker,
            after=tuple(dict.fromkeys(terms.after)) if terms.after else (),
        )


def _in_own_trace(
    groups: list[Group], spec: TaskSpec, like: tuple[object, ...], before: tuple[object, ...]
) -> Group | None:
    """Return the group of a task that differs from the one before it only in its trace, if it does.

    Merged submissions are like that, and their options need to be checked only once.
    """
    if like[1:] != before[1:] or len(spec.traceparent) > TRACE_LIMIT:
        return None
    last = groups[-1]
    return Group(
        msgspec.structs.replace(last.envelope, traceparent=spec.traceparent), last.known, []
    )


def _least(one: int, other: int) -> int:
    """Return the tighter of two limits, where 0 means no limit."""
    return min(one, other) or one or other


def replace(store: ResidentTasks, task: Task) -> None:
    """Accept a task under the id of an earlier one that was stopped as no caller wanted it.

    Attempt numbers continue from the old task, because workers remember the earlier ones. The new
    task is younger even if this peer's clock is behind, so that a redrive can tell them apart.
    """
    before = store.tasks[task.id]
    task.attempts = task.attempts_before = before.attempts
    task.accepted_wall = max(task.accepted_wall, before.accepted_wall + 1, before.settled_wall)
    if before.steps is not None and before.steps.mail:
        lost = f"it replaces a stopped task, and did not get its {unread_in_words(before.steps)}"
        task.steps = Steps()
        task.steps.status = WorkflowStatus((lost,))
    store.replace(before)
    store.add(task)


def key_conflict(index: int, key: str) -> InputRefused:
    """Return the refusal of a key that is too long, or is used with another skill or input."""
    what = "is too long" if len(key) > KEY_LIMIT else "belongs to another task"
    text = f"the key {key[:64]!r} {what}; use one key for one skill and input"
    return _refused(index, "KeyConflict", text)


def _refused(index: int, kind: str, message: str) -> InputRefused:
    # Only the index identifies the input, because only the caller knows how it numbers them.
    return InputRefused(index, kind, message)
