"""What handlers call is kept with their task: joined after a loss, stopped with the run.

Invariants:
    children-follow: what is below a task that was cancelled, expired or failed is stopped there, at
        any depth, within seconds in which its leader runs. A workflow there shows by then that
        its undo steps are due, and what these call goes on.
    stopped-everywhere: once the network is whole, no handler whose task has ended runs on at a peer
        that is not paused.
    joined-not-doubled: after a loss a handler's equal calls have the children that they had before;
        after its own error none of them. At a workflow's place stands one child.
    retries-do-not-multiply: an error that no retry of a child could help brings no second child,
        and no further attempt, unless that is for undo steps, or another agent had bid for it.
    unclaimed-stops: an open child that a plain handler's new attempt has not asked for is stopped
        in time.
    returned-run-on: what a handler called, and did not await before it returned, is not stopped,
        unless a task above it has been stopped or is running its undo steps.
    history-keeps-children: a workflow's child is stopped only when the workflow is to end, or where
        it is in a race or fails fast. No such child outlives the workflow's result.
    redriven-goes-on: a dead letter that was redriven is not stopped for what had become of its
        parents before. That of a reaction is superseded only if somebody else has replaced the
        version that it was given, by a declaration which excludes the entry, or by a later task.
    resumed-by-redrive: a child that had ended is resumed only by the redrive of a task above it,
        or when that task waits for a provider.
    current-attempt-alone: no other attempt than the task's newest has steps kept.
    shared-stops-last: a child with a key goes on as long as somebody awaits it, and no longer.
"""

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

import msgspec

from mesh.core.version_barrier import HELD_NS
from mesh.definitions.selection import Selection, selection_in
from protocols.blackboard.events import EntriesChanged
from protocols.board_view import Extent
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant
from protocols.tasks.awards import BEGUN_ELSEWHERE, decoded_award
from protocols.tasks.events import (
    AttemptsFailed,
    AttemptsStarted,
    Settled,
    TasksAccepted,
    TasksRedriven,
    TasksResumed,
    TasksSettled,
)
from protocols.tasks.messages import DONE, SPENT, StepsTold
from protocols.tasks.skill_specs import reactions_in
from protocols.tasks.state.task import CANCELLED, DEAD, EXPIRED, FAILED
from protocols.tasks.workflows.consequences import SUPERSEDED
from simulations.checkers.tasks.entry_changes import EntryChanges, run_of
from simulations.workloads.programs import RELAY, WORKFLOWS
from simulations.world.observations import (
    AgentsTold,
    CancelAsked,
    ChildTold,
    JobFinished,
    JobHanded,
    PeerStarted,
    RedriveAsked,
    Sent,
)
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

LOOKED_EVERY_NS = 2 * SECOND_NS
FOLLOWED_NS = 5 * SECOND_NS
"""A leader that runs for so long has stopped what was to be stopped."""
CLAIMED_NS = 3 * SECOND_NS
"""So long after its time a child that nobody claimed is stopped."""
HEALED_NS = 20 * SECOND_NS
"""So long after faults stop every worker has heard what its leader wants stopped."""
CLAIM_NS = 30 * SECOND_NS
LOST = "lost"
STOPPED = (CANCELLED, DEAD, EXPIRED, FAILED)
OWN_ENDS = ("failed", "timeout")
"""How attempts end after which a plain handler's children are made anew."""


class Called(NamedTuple):
    """A child, as an attempt was told of it."""

    attempt: int
    generation: int
    place: str
    child: str
    call: str
    is_fresh: bool
    key: str
    asked: int
    stand_in: str
    """The id that the handler was given for a child in another partition, if any."""


class Kept:
    """A task, as far as it has to do with others."""

    def __init__(self) -> None:
        self.skill = ""
        self.parents: dict[str, None] = {}
        self.children: dict[str, None] = {}
        self.called: list[Called] = []
        self.attempt = 0
        self.peer = b""
        """Who has its newest attempt."""
        self.leader: SimulatedPeer | None = None
        """Who started that attempt."""
        self.held_until: dict[bytes, Instant] = {}
        """How long answers to earlier workers, from before the next attempt, may still be held."""
        self.spent = 0
        """The newest attempt that ended with a child's error which no retry can help."""
        self.raised: set[int] = set()
        """The attempts whose handlers failed. A leader that crashes may never report that."""
        self.started_at: Instant = 0
        self.ends: dict[int, str] = {}
        """How attempts ended that brought no result."""
        self.state = ""
        self.ended_at: Instant = 0
        self.has_shown_end = False
        """Whether it had ended when a peer last showed it, although nobody was told."""
        self.is_shared = False
        self.is_raced = False
        self.is_resumed = False
        self.has_met_outage = False
        self.accepted_at: Instant = 0
        self.redriven_at: Instant = 0
        self.before = ("", 0)
        """Its state when it was to be redriven last, and when it had been before."""
        self.is_cancelled = False
        """Somebody asked for that."""
        self.must_undo = False
        """It had an attempt that only undo steps can justify."""

    @property
    def is_stopped(self) -> bool:
        """Whether it has ended, and not well."""
        return self.state not in ("", DONE)


class ChildrenFollow:
    """Follows all tasks, and who called whom."""

    hears = (
        StepsTold, TasksAccepted, TasksSettled, AttemptsStarted, AttemptsFailed, JobHanded,
        JobFinished, ChildTold, CancelAsked, RedriveAsked, TasksRedriven, TasksResumed, PeerStarted,
        EntriesChanged, AgentsTold,
    )  # fmt: skip

    def __init__(self, claim_ns: int = CLAIM_NS) -> None:
        """`claim_ns`: when an open child is stopped that nobody has asked for again."""
        self._claim_ns = claim_ns
        self._selections: dict[tuple[str, str], set[Selection]] = {}
        """By peer, and by the name of a skill or reaction, what that selects there."""
        self._retired: dict[tuple[str, Selection], Instant] = {}
        """When a name last ceased to select something at a peer."""
        self._tasks: dict[str, Kept] = {}
        self._whole_since: Instant | None = None
        self._looks = False
        self._changes = EntryChanges()

    def _of(self, task: str) -> Kept:
        kept = self._tasks.get(task)
        if kept is None:
            kept = self._tasks[task] = Kept()
        return kept

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows parents and children."""
        match event:
            case TasksAccepted() if event.parent:
                for task in event.tasks:
                    kept = self._of(task)
                    if kept.state == "cancelled" and not kept.is_cancelled:
                        kept.state = ""  # nobody had asked for it any more, and now somebody does
                    self._link(event.parent, task)
            case TasksAccepted():
                for task in event.tasks:
                    kept = self._of(task)  # `_has_successor` needs their order.
                    kept.accepted_at = kept.accepted_at or world.now
            case AgentsTold():
                self._note_selections(world, peer)
            case EntriesChanged():
                self._changes.note(world, peer, event)
            case ChildTold():
                if not world.promises.may_repeat(event.task):
                    self._told(world, event)
            case Sent(to, StepsTold() as told) if told.number and not told.refusal:
                kept = self._of(told.task)
                is_other = told.attempt == kept.attempt and to != kept.peer
                is_old = kept.peer and (is_other or told.attempt < kept.attempt)
                is_old = is_old and world.now > kept.held_until.get(to, 0)
                # A deposed leader may still tell of what it had committed.
                if is_old and peer is kept.leader and not world.promises.may_repeat(told.task):
                    where = world.by_id[to].name
                    raise Violation(f"current-attempt-alone: {where} has steps of {told.task} kept")
            case JobHanded():
                self._of(event.task).skill = event.skill
            case AttemptsStarted():
                for key in event.attempts:
                    kept = self._of(key.task)
                    self._note_redrive(world, key.task)
                    if not world.promises.may_repeat(key.task):
                        self._may_begin(world, key.task, kept)
                    if _shows_lower_version(kept.peer, at=peer):
                        kept.held_until[kept.peer] = world.now + HELD_NS
                    kept.attempt, kept.started_at = key.attempt, world.now
                    kept.peer, kept.leader = event.peer, peer
            case JobFinished() if event.is_outage:
                self._of(event.task).has_met_outage = True
            case JobFinished() if event.status == SPENT:
                self._of(event.task).spent = event.attempt
            case JobFinished() if event.status in OWN_ENDS:
                self._of(event.task).raised.add(event.attempt)
            case AttemptsFailed():
                for task, attempt, status, _, _ in event.attempts:
                    self._of(task).ends[attempt] = status
            case TasksSettled():
                for settled in event.settled:
                    self._ended(world, settled)
            case RedriveAsked():
                kept = self._of(event.task)
                kept.before = (kept.state, kept.redriven_at)
                kept.state, kept.redriven_at = "", world.now
            case TasksResumed():
                for task in event.tasks:
                    self._resumed(world, task)
            case CancelAsked():
                self._of(event.task).is_cancelled = True
            case TasksRedriven():
                for task in event.tasks:
                    self._note_redrive(world, task)
                for task, _ in event.refused:
                    kept = self._of(task)
                    may_go_on = event.silent or task in event.outcome_unknown
                    if not kept.state and not may_go_on:
                        kept.state, kept.redriven_at = kept.before
            case PeerStarted():
                if not self._looks:
                    self._looks = True
                    world.after(LOOKED_EVERY_NS, partial(self._look, world))

    def _note_redrive(self, world: World, task: str) -> None:
        """Forget an old end that was told again between a request to redrive and the redrive."""
        kept = self._of(task)
        is_old_end = kept.state == kept.before[0] and kept.started_at < kept.redriven_at
        if is_old_end and not world.shows_end(task):
            kept.state = ""

    def _may_begin(self, world: World, task: str, kept: Kept) -> None:
        """No attempt follows one that was spent, as far as the leader heard how it ended."""
        is_heard = kept.spent and kept.ends.get(kept.spent, LOST) not in (LOST, "cancelled")
        if is_heard and _had_rival(world, task, kept.spent):
            kept.spent = 0
        elif is_heard and not kept.redriven_at:
            if not world.workflows.is_workflow(task):
                raise Violation(
                    f"retries-do-not-multiply: {task} is tried again after {kept.spent}"
                )
            kept.must_undo = True

    def _resumed(self, world: World, task: str) -> None:
        world.coverage["a redrive resumes a child"] += 1
        kept = self._of(task)
        # A stand-in shows the only link between a shared child and a caller in another partition.
        for name, each in list(self._tasks.items()):
            for _, view in world.views(name) if each.is_stopped else ():
                # A leader that crashed right after a commit has not told whose child it accepted.
                if view.parent and not each.parents:
                    self._link(view.parent, name)
                is_shared = view.stands_for and name not in world.turns.calls
                for parent in each.parents if is_shared else ():
                    self._link(parent, view.stands_for)
        above = (*self._lineage(task), *world.lineage.of(task, across_actors=True))
        is_asked = any(each.redriven_at or each.has_met_outage for each in map(self._of, above))
        has_caller = kept.parents or task in world.lineage.stand_ins
        if not is_asked and has_caller and not world.promises.may_repeat(task):
            raise Violation(f"resumed-by-redrive: {task} goes on, and nothing above was redriven")
        kept.state, kept.spent, kept.is_cancelled, kept.is_resumed = "", 0, False, True

    def _link(self, parent: str, child: str) -> None:
        self._of(parent).children[child] = None
        self._of(child).parents[parent] = None

    # Who was told of which child.

    def _told(self, world: World, event: ChildTold) -> None:
        parent = self._of(event.task)
        self._link(event.task, event.child)
        if event.key:
            self._of(event.child).is_shared = True
        if event.is_raced:
            self._of(event.child).is_raced = True
        called = Called(
            event.attempt, event.generation, event.place, event.child, event.call, event.is_fresh,
            event.key, event.asked, event.stand_in,
        )  # fmt: skip
        parent.called.append(called)
        if parent.redriven_at or parent.is_resumed or event.key:
            return
        if parent.skill in WORKFLOWS:
            self._at_one_place(event.task, parent, called)
        elif parent.skill == RELAY:
            self._only_one(event.task, parent)
        else:
            self._joined(world, event.task, parent, called)

    def _is_kept(self, called: Called) -> bool:
        """Whether a child can be joined: it was not stopped since nobody asked for it in time."""
        child = self._of(called.child)
        return child.state != "cancelled" and not child.redriven_at

    def _is_being_cancelled(self, world: World, task: str) -> bool:
        """Whether a cancelled child still runs its undo steps. `_had_reason` judges the cancel."""
        return any(view.ends_as == CANCELLED for _, view in world.views(task))

    def _at_one_place(self, task: str, parent: Kept, called: Called) -> None:
        for other in parent.called:
            is_same_place = other[1:3] == called[1:3] and self._is_kept(other)
            if is_same_place and other.child != called.child:
                raise Violation(
                    f"joined-not-doubled: at {called.place} of {task} attempt {other.attempt} had "
                    f"{other.child}, and attempt {called.attempt} has {called.child}"
                )

    def _only_one(self, task: str, parent: Kept) -> None:
        children = {called.child: None for called in parent.called if self._is_kept(called)}
        if len(children) > 1 and not any(end in OWN_ENDS for end in parent.ends.values()):
            raise Violation(
                f"retries-do-not-multiply: {task} calls once, and had {list(children)} for it"
            )

    def _joined(self, world: World, task: str, parent: Kept, called: Called) -> None:
        equals = [each for each in parent.called if each.call == called.call]
        mine = {each.child for each in equals if each.attempt == called.attempt}
        for attempt in sorted({each.attempt for each in equals if each.attempt < called.attempt}):
            others = [each for each in equals if each.attempt == attempt]
            if called.is_fresh or any(each.is_fresh for each in others):
                if called.child in [each.child for each in others]:
                    raise Violation(f"joined-not-doubled: a fresh child of {task} is an old one")
                continue
            ends = [parent.ends.get(number) for number in range(attempt, called.attempt)]
            theirs = {each.child for each in others}
            if any(end in OWN_ENDS for end in ends):
                if mine & theirs:
                    raise Violation(
                        f"joined-not-doubled: attempt {called.attempt} at {task} has a child of "
                        f"attempt {attempt}, though one ended by itself since: {ends}"
                    )
            elif None not in ends:
                world.coverage["a later attempt has the children of an earlier one"] += 1
                theirs = {
                    each.child
                    for each in others
                    if self._is_kept(each) and not self._is_being_cancelled(world, each.child)
                }
                if len(mine | theirs) > max(each.asked for each in equals):
                    raise Violation(
                        f"joined-not-doubled: attempts {attempt} and {called.attempt} at {task} "
                        f"have {sorted(theirs)} and {sorted(mine)} for {called.call}: {ends}"
                    )

    # Ends.

    def _ended(self, world: World, settled: Settled) -> None:
        task, state, message = settled.task, settled.state, settled.error_message
        kept = self._of(task)
        if kept.state:
            return
        if kept.must_undo and not (
            world.workflows.was_undone(settled) or world.promises.may_repeat(task)
        ):
            raise Violation(f"retries-do-not-multiply: {task} was tried again after {kept.spent}")
        kept.must_undo = False
        kept.state, kept.ended_at = state, world.now
        if message.startswith(SUPERSEDED):  # What became of its undo steps may follow.
            world.coverage["a child stops, since its parent had returned elsewhere"] += 1
            kept.is_cancelled = True
        if state == CANCELLED and settled.error_kind == "Superseded" and not kept.is_cancelled:
            if kept.redriven_at and self._has_successor(world, task):
                world.coverage["a redriven reaction stops, since its key has had a later task"] += 1
            elif self._changes.may_supersede(world, settled, kept.accepted_at):
                world.coverage["a reaction's task is superseded"] += 1
            elif self._was_excluded(world, task, kept):
                world.coverage["a task is superseded by a declaration that excludes it"] += 1
            else:
                raise Violation(
                    f"redriven-goes-on: the entry of {task} is selected, and nobody replaced it"
                )
            kept.is_cancelled = True
        # A redrive that finishes the undo steps of a stopped child ends it in the same way again.
        is_again = kept.before[0] == CANCELLED and world.workflows.was_undone(settled)
        # `actors/turns.py` judges why a turn was cancelled, and its stand-ins end as it does.
        call = world.turns.calls.get(task)
        if state == CANCELLED and call and (not call.stands_for or world.turns.explains(settled)):
            kept.is_cancelled = True
        if state == CANCELLED and not (kept.is_cancelled or is_again):
            # What its parent's attempt ended with is told right after.
            world.after(MILLISECOND_NS, partial(self._had_reason, world, task, kept))

    def _note_selections(self, world: World, peer: SimulatedPeer) -> None:
        for host, name in [each for each in self._selections if each[0] == peer.name]:
            self._retired |= {(name, it): world.now for it in self._selections.pop((host, name))}
        for spec in (skill.spec() for skill in peer.skills):
            names = [name for it in reactions_in(spec) for name in (it.name, it.renamed_from)]
            for name in filter(None, (spec.name, *names)):
                selections = self._selections.setdefault((peer.name, name), set())
                selections.add(selection_in(spec.input_schema))

    def _was_excluded(self, world: World, task: str, kept: Kept) -> bool:
        """Return whether a host's declaration has excluded a task's entry during its life."""
        declared = [(name, it) for (_, name), each in self._selections.items() for it in each]
        declared += [each for each, until in self._retired.items() if until >= kept.accepted_at]
        boards = [peer.core.board for peer in world.peers if peer.core is not None]
        for _, view in world.views(task):
            tags = dict(view.tags)
            key, names = tags.get("key", ""), (view.skill, tags.get("reaction"))
            versions = [board.key_versions.version(key, Extent(), 0) for board in boards]
            if any(run_of(each.cause) == task for each in versions):
                continue  # It has begun, and has moved the entry on itself.
            value = next((each.value for each in versions if each.digest), None)
            if any(name in names and not it.has_entry(key, False, value) for name, it in declared):
                return True
        return False

    def _has_successor(self, world: World, task: str) -> bool:
        """Return whether the reaction that made a task has made a later one for the same key."""

        def subject(each: str) -> tuple[str, str] | None:
            tags = next((dict(view.tags) for _, view in world.views(each)), {})
            return (tags["reaction"], tags["key"]) if {"reaction", "key"} <= tags.keys() else None

        own, tasks = subject(task), list(self._tasks)
        later = [each for each in tasks[tasks.index(task) + 1 :] if not self._tasks[each].parents]
        return own is not None and own in map(subject, later)

    def _had_reason(self, world: World, task: str, kept: Kept) -> None:
        """Nobody cancelled this one: whoever called it no longer wants it."""
        if world.promises.may_repeat(task) or any(each.is_cancelled for each in self._above(task)):
            return
        if kept.is_raced:
            world.coverage["a child that a workflow may give up is stopped"] += 1
            return
        if kept.redriven_at > max((self._of(name).ended_at for name in kept.parents), default=0):
            raise Violation(f"redriven-goes-on: {task} is stopped")
        for name in kept.parents:
            parent = self._of(name)
            if parent.skill in WORKFLOWS:
                self._workflow_had_reason(world, task, name)
                continue
            latest = [each for each in parent.called if each.attempt == parent.attempt]
            has_failed = parent.attempt in parent.ends or parent.attempt in parent.raised
            if has_failed or all(each.child != task for each in latest):
                continue
            if parent.state == DONE and not kept.is_shared:
                if not any(self._is_ending(world, each) for each in self._lineage(name)):
                    raise Violation(f"returned-run-on: {task} is stopped, and {name} had returned")
            elif not parent.state and not self._has_moved_on(world, name):
                raise Violation(f"shared-stops-last: {task} is stopped, and {name} awaits it")

    def _is_ending(self, world: World, task: str) -> bool:
        """Whether a task is running its undo steps, or was stopped, which may not be told yet."""
        is_stopped = self._of(task).is_stopped or world.shows_end(task, STOPPED)
        facts = world.workflows
        return is_stopped or facts.is_undoing(world, task) or facts.is_falling_back(world, task)

    def _has_moved_on(self, world: World, task: str) -> bool:
        """Whether a peer shows an end or a newer attempt that a crash or a failover left untold."""
        attempt = self._of(task).attempt
        return any(
            view.state in STOPPED or any(each.attempt > attempt for each in view.history)
            for _, view in world.views(task)
        )

    def _workflow_had_reason(self, world: World, task: str, parent: str) -> None:
        """Whichever attempt called it, and also where the workflow is suspended."""
        is_told = any(each.child == task for each in self._of(parent).called)
        if not is_told or self._of(task).is_shared:
            return  # Nothing says that it was not in a race.
        if any(each.is_stopped for each in self._above(parent)) or self._is_ending(world, parent):
            return
        if not any(world.views(parent)) and not world.promises.is_led():
            # Its leader failed right after the commit, so the next one has to show the reason.
            world.after(MILLISECOND_NS, partial(self._workflow_had_reason, world, task, parent))
            return
        raise Violation(f"history-keeps-children: {task} is stopped, and {parent} wants it")

    def _above(self, task: str) -> Iterator[Kept]:
        return map(self._of, self._lineage(task))

    def _lineage(self, task: str) -> Iterator[str]:
        seen: dict[str, None] = {}
        todo = [task]
        while todo:
            name = todo.pop()
            if name in seen:
                continue
            seen[name] = None
            yield name
            todo += self._of(name).parents

    # Now and then.

    def _look(self, world: World) -> None:
        world.after(LOOKED_EVERY_NS, partial(self._look, world))
        self.finish(world)

    def finish(self, world: World) -> None:
        """Looks at all that is open."""
        for task, kept in list(self._tasks.items()):
            if not kept.state and not world.promises.may_repeat(task):
                since = world.promises.steady_since(world, task)
                self._is_wanted(world, task, kept, since)
                self._is_claimed(world, task, kept, since)
        if world.is_at_peace:
            self._look_at_handlers(world)

    def _is_wanted(self, world: World, task: str, kept: Kept, since: Instant) -> None:
        """Above an open task somebody is left who wants it, at any height."""
        has_lost = kept.is_raced and all(self._of(name).state for name in kept.parents)
        is_wanted = not has_lost and any(self._is_wanted_by(p) for p in kept.parents)
        if not kept.parents or kept.redriven_at or is_wanted:
            return
        stopped_at = max(each.ended_at for each in self._above(task))
        if max(stopped_at, since) + FOLLOWED_NS < world.now:
            was_deleted = kept.has_shown_end and not any(world.views(task))
            kept.has_shown_end = was_deleted or world.shows_end(task)
            if kept.has_shown_end or task in world.promises.erasable:
                return  # its leader failed before it could tell
            if self._serves_undo(world, task):
                return
            rule = "shared-stops-last" if kept.is_shared else "children-follow"
            rule = "history-keeps-children" if has_lost else rule
            raise Violation(f"{rule}: {task} goes on, and {list(kept.parents)} have ended")

    def _serves_undo(self, world: World, task: str) -> bool:
        """Whether a task runs its undo steps, or is below one that does."""
        kept = self._of(task)
        return not kept.is_stopped and (
            world.workflows.is_undoing(world, task)
            or any(self._serves_undo(world, name) for name in kept.parents)
        )

    def _is_wanted_by(self, task: str) -> bool:
        kept = self._of(task)
        if kept.is_stopped:
            return False
        parents = kept.parents
        if not parents or kept.redriven_at:  # whoever had it redriven wants it
            return True
        return any(self._is_wanted_by(name) for name in parents)

    def _is_claimed(self, world: World, task: str, kept: Kept, since: Instant) -> None:
        """An open plain task has no open child that its running attempt never asked for."""
        if kept.attempt in kept.ends or not kept.called or kept.skill in WORKFLOWS:
            return
        if max(kept.started_at, since) + self._claim_ns + CLAIMED_NS > world.now:
            return
        running = (peer.workers.handlings for peer in world.peers if peer.workers is not None)
        if not any(key[1:] == (task, kept.attempt) for each in running for key in each):
            return
        calls = [each for each in kept.called if each.attempt == kept.attempt]
        claimed = {child for each in calls for child in (each.child, each.stand_in)}
        for child in kept.children:
            other = self._of(child)
            is_wanted = child in claimed or other.is_shared or other.redriven_at
            if not (is_wanted or other.state or world.workflows.is_undoing(world, child)):
                raise Violation(f"unclaimed-stops: {child} goes on, and {task} never asked for it")

    def _look_at_handlers(self, world: World) -> None:
        if self._whole_since is None:
            self._whole_since = world.now
        if self._whole_since + HEALED_NS > world.now:
            return
        for peer in world.honest:
            for _, task, attempt in peer.workers.handlings if peer.workers else ():
                kept = self._tasks.get(task)
                if kept is None or not kept.state or world.promises.may_repeat(task):
                    continue
                # A pause may outlast the other faults, and a paused process hears nothing.
                if max(kept.ended_at, peer.paused_until) + FOLLOWED_NS < world.now:
                    raise Violation(
                        f"stopped-everywhere: {task}/{attempt} runs at {peer.name}, and was "
                        f"{kept.state} {(world.now - kept.ended_at) // SECOND_NS} s ago"
                    )


def _shows_lower_version(member: bytes, at: SimulatedPeer) -> bool:
    if at.core is None or (record := at.core.gossip.record_of(member)) is None:
        return False
    return record.software.active < at.core.software.active


def _had_rival(world: World, task: str, attempt: int) -> bool:
    """Return whether an attempt's award lists an agent to which its task may fall back."""
    attempts = [it for _, view in world.views(task) for it in view.history if it.attempt == attempt]
    return any(
        bid.agent != award.bids[0].agent and (bid.score >= 0 or bid.outcome == BEGUN_ELSEWHERE)
        for award in filter(None, [decoded_award(each.award) for each in attempts])
        for bid in award.bids
    )
