"""Takes a request about one task to whoever has it: a lookup, a cancel, a message or an answer.

The leader of the id's partition is asked, and may redirect to the partition that has claimed the
id. Only if the partition does not have the task, or has no leader, are the keepers that the id
names (`ids.py`) asked for their local stores, and if they lack it too, the other members. After
them the leader is asked once more, because the task may have been imported meanwhile. A task is
unknown only if all of them have said so; otherwise it is unavailable. The id of a caller's key is
in no local store, so the leader's answer is final.

This peer may never have met a keeper. A local id shows by itself that one is missing, and a task
with such an id is unavailable until its keeper has answered, or was drained or revoked. The tags of
other ids do not show that, so each peer that lacks the task names the keepers that it knows.

Messages may be lost, so each is sent again. All of these requests can be repeated safely. But
one copy of a change may be refused and another carried out, so a refusal waits for the answers to
the other copies. If one stays unanswered, the outcome is unknown.
"""

import hashlib
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks import commands, events, messages
from protocols.tasks.cancelling import cancellation
from protocols.tasks.catalogue import Catalogue
from protocols.tasks.ids import LOCAL
from protocols.tasks.leaders import Leaders
from protocols.tasks.messages import ANSWER_LIMIT, NOT_HERE, PENDING, UNKNOWN, AboutOne, Redirect
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import LOOKUPS_LIMIT, MEMBERS_LIMIT, NEVER, TaskParameters
from protocols.tasks.requests.submissions import OTHER_ANSWERS_NS
from protocols.tasks.state.mailbox import require_version
from protocols.tasks.state.store import TaskStore
from protocols.tasks.state.task import SETTLED
from protocols.tasks.workflows.answers import ANSWERED
from protocols.versions import ActiveVersion
from protocols.wire import NAME_LIMIT, encode

AGAIN_NS = 500 * MILLISECOND_NS
"""What got no answer is sent again after this time."""
EXPORT_AGAIN_NS = 2 * SECOND_NS
"""The same for a page of a history, which may be megabytes on their way."""
SOON_NS = 50 * MILLISECOND_NS
BUSY_NS = 100 * MILLISECOND_NS
ID_LIMIT = 64
HERE, LEADER, KEEPERS, OTHERS, LEADER_AGAIN = range(5)
"""Who is being asked."""
LOCAL_STORES = (KEEPERS, OTHERS)
FINAL_REFUSALS = ("Ended", "KeyConflict")
"""These refusals of a message show that no other copy of it is delivered."""
UNKNOWN_KEEPER = (
    "it began in the local store of a peer that is not known here; either that peer is away and "
    "still has it, or that peer was drained long ago and the task has been forgotten"
)

Command = (
    commands.LookUpTask
    | commands.CancelTasks
    | commands.AskAboutRun
    | commands.SendToTask
    | commands.AnswerQuestion
)
Answer = messages.TaskFound | messages.RunAnswer | messages.GivenTaken

_view_decoder = msgspec.msgpack.Decoder(events.TaskView)


class _Lookup:
    """One request.

    Attributes:
        claimed_by: The partition that has claimed the id, or `LOCAL` if none is known to have.
        numbers: Each phase asks under a new number. Only the last one can say where to go on.
        leader: The peer that was asked as the leader under the last number, or no bytes.
        asked: The peers that were asked, which alone may answer.
        searched: The keepers that were asked for their local stores, and were not lost meanwhile.
        absent: The keepers that were away when the others were asked.
        reported: The keepers that the asked peers have named.
        silent: The peers that have not said yet whether their local stores have the task.
        was_drained: The keeper was known to have been drained when this phase began.
        unanswered: How many copies of the request have no answer.
        refusal: A refusal that waits for these answers, and its reason.
    """

    __slots__ = (
        "absent", "again_at", "asked", "claimed_by", "command", "due", "leader", "message",
        "numbers", "phase", "phase_ends", "refusal", "reported", "searched", "silent", "task",
        "unanswered", "was_drained",
    )  # fmt: skip

    def __init__(self, command: Command, task: str, message: AboutOne, due: int) -> None:
        self.command = command
        self.task = task
        self.message = message
        self.due = due
        self.phase = LEADER
        self.claimed_by = LOCAL
        self.numbers: list[int] = []
        self.leader = b""
        self.asked: dict[bytes, None] = {}
        self.searched: set[bytes] = set()
        self.absent: list[bytes] = []
        self.reported: set[bytes] = set()
        self.silent: dict[bytes, None] = {}
        self.was_drained = False
        self.unanswered = 0
        self.refusal: tuple[msgspec.Struct, str] | None = None
        self.again_at, self.phase_ends = 0, NEVER


class Lookups:
    """The requests of this peer's clients about single tasks."""

    def __init__(
        self,
        keyring: Keyring,
        parameters: TaskParameters,
        catalogue: Catalogue,
        leaders: Leaders,
        store: TaskStore,
        outbox: TaskOutbox,
        version: ActiveVersion,
    ) -> None:
        self._version = version
        self._keyring = keyring
        self._parameters = parameters
        self._catalogue = catalogue
        self._leaders = leaders
        self._store = store
        self._outbox = outbox
        self._lookups: dict[_Lookup, None] = {}
        self._by_number: dict[int, _Lookup] = {}

    # From clients.

    def want(self, command: Command, now: Now) -> None:
        """Take a request that names its task.

        Raises:
            Refused: Busy, or TooLarge.
        """
        if len(self._lookups) >= LOOKUPS_LIMIT:
            raise Refused(
                "Busy",
                f"this peer already has {LOOKUPS_LIMIT} requests waiting for other peers, "
                "which is the limit: try again shortly",
                BUSY_NS,
            )
        message: AboutOne
        match command:
            case commands.LookUpTask():
                message = messages.FindTask(0, command.task)
            case commands.CancelTasks():
                message = cancellation(self._keyring, 0, command, now)
            case commands.AskAboutRun():
                message = command.wanted
                if isinstance(message, messages.DetailsWanted) and message.is_for_unread:
                    require_version(self._version)
            case _:
                assert isinstance(command, commands.SendToTask), "an answer needs `give_answer`"
                _check_message(command)
                message = messages.MessageGiven(
                    0,
                    command.task,
                    command.message_id,
                    command.name,
                    command.value,
                    user=command.user,
                )
        self._begin(command, message.task, message, now.monotonic_ns)

    def give_answer(
        self, command: commands.AnswerQuestion, task: str, place: str, now: Now
    ) -> None:
        """Sign the answer to a question that has been found, and take it to its task."""
        digest = hashlib.sha256(command.value).digest()
        wall_ms = now.wall_ns // MILLISECOND_NS
        said = encode(
            messages.Answered(
                command.question, task, place, digest, command.user, wall_ms, command.key
            )
        )
        signature = self._keyring.sign(ANSWERED, said)
        message = messages.AnswerGiven(
            0, command.value, said, signature, command.credential, task, proof=command.proof
        )
        self._begin(command, task, message, now.monotonic_ns)

    def _begin(self, command: Command, task: str, message: AboutOne, now: int) -> None:
        lookup = _Lookup(command, task, message, now + self._parameters.unavailable_ns)
        self._lookups[lookup] = None
        if not 0 < len(task) <= ID_LIMIT:
            self._fail(lookup, "")
        else:
            self._enter(lookup, HERE if self.is_known_here(task, now) else LEADER, now)

    def is_known_here(self, task_id: str, now: int) -> bool:
        """Return whether this peer has a task, and need not ask its partition first.

        A fast-path call that has ended or was interrupted may have been recorded elsewhere since.
        """
        task = self._store.tasks.get(task_id)
        if task is None or task.partition != LOCAL or not task.is_awaited:
            return task is not None
        leader = self._leaders.of(self._leaders.partition_of(task_id), now)
        is_active = task.state not in SETTLED and task not in self._store.interrupted
        return is_active or leader in (b"", self._keyring.peer)

    # Asking.

    def _renumber(self, lookup: _Lookup, leader: bytes) -> None:
        number = self._outbox.next_request()
        lookup.numbers.append(number)
        self._by_number[number] = lookup
        lookup.leader = leader

    def _enter(self, lookup: _Lookup, phase: int, now: int, pause: int = 0) -> None:
        self._renumber(lookup, b"")
        lookup.phase, lookup.phase_ends, lookup.again_at = phase, NEVER, now + pause
        lookup.was_drained = self._leaders.has_drained_keeper(lookup.task)
        if phase == KEEPERS:
            lookup.silent = dict.fromkeys(self._leaders.keepers(lookup.task))
            lookup.searched.update(lookup.silent)
            lookup.absent = self._leaders.absent_keepers(lookup.task)
        elif phase == OTHERS:
            lookup.silent |= dict.fromkeys(self._leaders.others(lookup.task))
        if phase in LOCAL_STORES:
            lookup.phase_ends = now + self._parameters.lookup_ns
            if not lookup.silent:
                self._go_on(lookup, now)
                return
        if not pause:
            self._ask(lookup, now)

    def _go_on(self, lookup: _Lookup, now: int) -> None:
        """End a phase in which local stores were asked."""
        has_others = lookup.phase == KEEPERS and self._leaders.others(lookup.task)
        self._enter(lookup, OTHERS if has_others else LEADER_AGAIN, now)

    def _partition(self, lookup: _Lookup) -> int:
        is_claimed = lookup.claimed_by != LOCAL
        return lookup.claimed_by if is_claimed else self._leaders.partition_of(lookup.task)

    def _ask(self, lookup: _Lookup, now: int) -> None:
        is_export = isinstance(lookup.message, messages.ExportWanted | messages.DetailsWanted)
        lookup.again_at = now + (EXPORT_AGAIN_NS if is_export else AGAIN_NS)
        partition, me = LOCAL, self._keyring.peer
        if lookup.phase == HERE:
            peers = [me]
        elif lookup.phase in LOCAL_STORES:
            peers = list(lookup.silent)
        elif leader := self._leaders.of(self._partition(lookup), now):
            peers, partition = [leader], self._partition(lookup)
            if leader != lookup.leader:
                self._renumber(lookup, leader)  # It may have been asked for its local store before.
        else:
            # One of the replicas may be a leader that this peer has not heard of yet.
            replicas = self._leaders.replicas(self._partition(lookup))
            live = filter(self._catalogue.is_here, replicas)
            peers = list(dict.fromkeys((*self._leaders.keepers(lookup.task), *live)))
            if lookup.leader:
                self._renumber(lookup, b"")
        message = replace(lookup.message, request=lookup.numbers[-1], partition=partition)
        for peer in peers:
            lookup.asked[peer] = None
            lookup.unanswered += 1
            self._outbox.send(peer, message)

    # What peers say.

    def redirected(self, link: bytes, message: Redirect, now: int) -> None:
        """Take a peer's word that it does not have the task."""
        lookup = self._by_number.get(message.request)
        if lookup is None or link not in lookup.asked:
            return
        self._count_answer(lookup)
        if lookup.refusal is not None or message.request != lookup.numbers[-1]:
            return
        verdict = message.partition
        if len(lookup.reported) < MEMBERS_LIMIT:
            lookup.reported.update(message.keepers)
        if message.task and isinstance(lookup.message, messages.MessageGiven):
            lookup.task, lookup.claimed_by = message.task, LOCAL
            lookup.message = replace(lookup.message, task=message.task)
            self._enter(lookup, LEADER, now)
        elif verdict == PENDING:
            self._enter(lookup, LEADER, now, SOON_NS)
        elif lookup.phase == HERE:
            self._enter(lookup, LEADER, now)
        elif lookup.phase in LOCAL_STORES:
            lookup.silent.pop(link, None)
            if not lookup.silent:
                self._go_on(lookup, now)
        elif link != lookup.leader or link != self._leaders.of(self._partition(lookup), now):
            return
        elif verdict == NOT_HERE:
            lookup.again_at = min(lookup.again_at, now + SOON_NS)
            self._leaders.deny(self._partition(lookup), link, now)
        elif verdict != UNKNOWN:
            lookup.claimed_by = verdict
            self._enter(lookup, lookup.phase, now)
        elif self._has_stores_to_search(lookup):
            self._enter(lookup, KEEPERS, now)
        elif self._leaders.has_drained_keeper(lookup.task) and not lookup.was_drained:
            self._enter(lookup, lookup.phase, now)  # It may have been imported since this answer.
        else:
            self._not_found(lookup)

    def _has_stores_to_search(self, lookup: _Lookup) -> bool:
        """Return whether local stores are yet to be asked, also that of a keeper that just came."""
        keepers = self._leaders.keepers(lookup.task)
        if lookup.phase == LEADER:
            return bool(keepers or self._leaders.others(lookup.task))
        return not lookup.searched.issuperset(keepers)

    def _not_found(self, lookup: _Lookup) -> None:
        """End the request for a task that its partition does not have, but a keeper may have."""
        task = lookup.task
        missing = [*lookup.silent, *lookup.absent, *self._leaders.absent_keepers(task)]
        if lookup.reported:
            missing += sorted(lookup.reported - self._leaders.known_peers())
        has_unknown_keeper = not missing and self._leaders.has_unknown_keeper(task)
        self._fail(lookup, self._why_unsure(missing, has_unknown_keeper), has_unknown_keeper)

    def why_out_of_reach(self, task: str) -> str:
        """Return which local store may have a task that was not found, or an empty string."""
        leaders = self._leaders
        return self._why_unsure(leaders.absent_keepers(task), leaders.has_unknown_keeper(task))

    def _why_unsure(self, missing: Sequence[bytes], has_unknown_keeper: bool) -> str:
        if not missing:
            return UNKNOWN_KEEPER if has_unknown_keeper else ""
        names = " or ".join(map(self._catalogue.name_of, dict.fromkeys(missing)))
        return f"it may be in the local store of {names}, which does not answer"

    def answered(self, link: bytes, message: Answer, now: int) -> None:
        """Take the answer of the peer that has the task."""
        lookup = self._by_number.get(message.request)
        if lookup is None or link not in lookup.asked:
            return
        event = self._event(link, lookup, message)
        if event is None:
            return
        if isinstance(message, messages.TaskFound) or _is_final(lookup.message, message.refusal):
            self._end(lookup, event)
            return
        lookup.refusal = (event, message.message)
        lookup.due = min(lookup.due, now + OTHER_ANSWERS_NS)
        lookup.again_at = lookup.phase_ends = NEVER
        self._count_answer(lookup)

    def _count_answer(self, lookup: _Lookup) -> None:
        lookup.unanswered -= 1
        if lookup.refusal is not None and lookup.unanswered <= 0:
            self._end(lookup, lookup.refusal[0])

    def _event(self, link: bytes, lookup: _Lookup, answer: Answer) -> msgspec.Struct | None:
        command, request = lookup.command, lookup.command.request
        match command, answer:
            case commands.SendToTask() | commands.AnswerQuestion(), messages.GivenTaken():
                return events.GivenAnswered(request, answer.refusal, answer.message, answer.by)
            case commands.AskAboutRun(), messages.RunAnswer():
                about = (answer.page.run if answer.page else None, answer.details)
                if all(each is None or each.task == lookup.task for each in about):
                    return events.RunAnswered(request, answer)
                self._outbox.blame(link, "the history of a task that was not asked for")
            case commands.LookUpTask() | commands.CancelTasks(), messages.TaskFound():
                view = decoded_view(link, answer.view, self._outbox)
                if view is not None and view.task != lookup.task:
                    self._outbox.blame(link, "a view of a task that was not asked for")
                elif view is not None and isinstance(command, commands.LookUpTask):
                    return events.TaskLookedUp(request, view)
                elif view is not None:
                    return events.CancelAnswered(request, lookup.task, view.state)
        return None

    # The end.

    def _fail(self, lookup: _Lookup, unavailable: str, has_unknown_keeper: bool = False) -> None:
        """Say that a task is unknown, or why nobody can say whether it is."""
        command, request, task = lookup.command, lookup.command.request, lookup.task
        event: msgspec.Struct
        if isinstance(command, commands.LookUpTask):
            event = events.TaskLookedUp(request, None, unavailable, has_unknown_keeper)
        elif isinstance(command, commands.CancelTasks):
            event = events.CancelAnswered(request, task, "", unavailable)
        elif isinstance(command, commands.AskAboutRun):
            event = events.RunAnswered(request, None, tuple(lookup.silent), unavailable)
        elif unavailable:
            text = (
                f"it may or may not have reached the task {task}, because {unavailable}; it is "
                "safe to try again, because a duplicate is ignored"
            )
            event = events.GivenAnswered(request, "Unreachable", text)
        elif isinstance(command, commands.SendToTask):
            text = f"no peer knows a task {task!r}: it may have expired, or have been erased"
            event = events.GivenAnswered(request, "UnknownTask", text)
        else:
            text = "the question is no longer open: its task has ended"
            event = events.GivenAnswered(request, "QuestionEnded", text)
        self._end(lookup, event)

    def _end(self, lookup: _Lookup, event: msgspec.Struct) -> None:
        del self._lookups[lookup]
        for number in lookup.numbers:
            del self._by_number[number]
        self._outbox.emit(event)

    # Time, and news.

    def leaders_changed(self) -> None:
        """Ask again at once, because another peer may have the answers now."""
        for lookup in self._lookups:
            if lookup.phase not in LOCAL_STORES and lookup.refusal is None:
                lookup.again_at = 0

    def wake(self, now: int) -> None:
        """Ask again, and give up what was not answered in time."""
        for lookup in tuple(self._lookups):
            if lookup.due <= now and lookup.refusal is not None:
                why = f"one try got no answer, and another was refused: {lookup.refusal[1]}"
                self._fail(lookup, why)
            elif lookup.due <= now:
                self._fail(lookup, self._leaders.why_unavailable(self._partition(lookup)))
            elif lookup.phase_ends <= now:
                for gone in [peer for peer in lookup.silent if not self._catalogue.is_here(peer)]:
                    del lookup.silent[gone]
                    lookup.searched.discard(gone)  # It may return before the verdict.
                self._go_on(lookup, now)
            elif lookup.again_at <= now:
                self._ask(lookup, now)

    def deadline(self) -> int:
        """Return when `wake` is wanted."""
        if not self._lookups:
            return NEVER
        return min(min(each.due, each.again_at, each.phase_ends) for each in self._lookups)


def _is_final(asked: AboutOne, refusal: str) -> bool:
    """Return whether an answer holds whatever becomes of the other copies of its request."""
    match asked:
        case messages.MessageGiven():
            return not refusal or refusal in FINAL_REFUSALS
        case messages.MoveWanted() | messages.ForkWanted() | messages.EraseWanted():
            return not refusal or asked.is_dry_run
    return True


def decoded_view(
    link: bytes, encoded: bytes | msgspec.Raw, outbox: TaskOutbox
) -> events.TaskView | None:
    """Return a task as a peer has shown it, or blame that peer and return None."""
    try:
        view = _view_decoder.decode(encoded)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        outbox.blame(link, "a view of a task that does not decode")
        return None
    if view.custodian != link:
        outbox.blame(link, "a view of a task that another peer keeps")
        return None
    return view


def check_given(value: msgspec.Raw, name: str) -> None:
    """Refuse an answer or a message that is too large, or the id that it is for."""
    if len(name) > ID_LIMIT:
        raise Refused("TooLarge", f"an id can have at most {ID_LIMIT} characters")
    if len(value) > ANSWER_LIMIT:
        text = (
            f"a value of {len(value)} bytes is over the limit of {ANSWER_LIMIT}: put it into a blob"
        )
        raise Refused("TooLarge", text)


def _check_message(command: commands.SendToTask) -> None:
    check_given(command.value, command.task)
    if len(command.name) > NAME_LIMIT or not 0 < len(command.message_id) <= ID_LIMIT:
        text = (
            f"a message's name can have at most {NAME_LIMIT} characters, and its id must have 1 "
            f"to {ID_LIMIT}"
        )
        raise Refused("TooLarge", text)
