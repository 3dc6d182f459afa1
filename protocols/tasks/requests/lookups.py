"""Takes a request about one task to whoever has it: a lookup, a cancel, a message or an answer.

`routing/locator.py` says whom to ask. A task is unknown only if everybody who may have it has said
so; otherwise it is unavailable. All of these requests can be repeated safely.
"""

import hashlib

import msgspec
from msgspec.structs import replace

from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks import commands, events, messages
from protocols.tasks.context import ClientContext
from protocols.tasks.messages import ANSWER_LIMIT, PENDING, AboutOne, Redirect
from protocols.tasks.operations.cancel import cancellation
from protocols.tasks.operations.signals_and_answers import ANSWERED
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import LOOKUPS_LIMIT
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.locator import UNKNOWN_KEEPER, Locator, Search
from protocols.tasks.routing.resender import (
    SOON_NS,
    Outcome,
    Pace,
    Resender,
    why_in_doubt,
)
from protocols.tasks.state.local_store import LocalStore
from protocols.wire import NAME_LIMIT, encode

PACE = Pace(500 * MILLISECOND_NS, 500 * MILLISECOND_NS)
EXPORT_PACE = Pace(2 * SECOND_NS, 2 * SECOND_NS)
"""A page of a history may be megabytes on their way."""
BUSY_NS = 100 * MILLISECOND_NS
ID_LIMIT = 64
FINAL_REFUSALS = ("Ended", "KeyConflict")
"""These refusals of a message show that no other copy of it is delivered."""

Command = (
    commands.LookUpTask
    | commands.CancelTasks
    | commands.AskAboutRun
    | commands.SendToTask
    | commands.AnswerQuestion
)
Answer = messages.TaskFound | messages.RunAnswer | messages.GivenTaken

_view_decoder = msgspec.msgpack.Decoder(events.TaskView)


class _Lookup(Search):
    """One request. A refusal that is held is the event for the client, with its reason."""

    __slots__ = ("command", "message")

    def __init__(self, command: Command, task: str, message: AboutOne, ends: int) -> None:
        is_export = isinstance(message, messages.ExportWanted | messages.DetailsWanted)
        super().__init__(task, EXPORT_PACE if is_export else PACE, Outcome(ends))
        self.command = command
        self.message = message


class Lookups(Part):
    """Routes clients' requests about one task to the peer that has it, and reports the answer."""

    def __init__(self, context: ClientContext, keyring: Keyring, local: LocalStore) -> None:
        self._keyring = keyring
        self._parameters = context.parameters
        self._leaders = context.leaders
        self._store = context.store
        self._local = local
        self._outbox = context.outbox
        self._resender: Resender[_Lookup] = Resender(context.leaders, context.outbox)
        self.locator = Locator(
            context.catalogue,
            context.leaders,
            self._resender,
            context.parameters.lookup_ns,
            is_patient=False,
        )

    # From clients.

    def want(self, command: Command, now: Now) -> None:
        """Start a client's request about one task, such as a lookup, a cancel or a message.

        Raises:
            Refused: Busy, or TooLarge.
        """
        if len(self._resender) >= LOOKUPS_LIMIT:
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
                    heard=command.cause,
                    vector=command.vector,
                )
        self._begin(command, message.task, message, now.monotonic_ns)

    def give_answer(
        self, command: commands.AnswerQuestion, task: str, place: str, now: Now
    ) -> None:
        """Sign a person's answer to a question, and send it to the peer that has the task."""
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
        if not 0 < len(task) <= ID_LIMIT:
            self._fail(lookup, "")
        else:
            lookup.peer = self._keyring.peer if self.is_known_here(task, now) else b""
            self._advance(lookup, now)

    def is_known_here(self, task_id: str, now: int) -> bool:
        """Return whether this peer has a task, and need not ask its partition first."""
        task = self._store.tasks.get(task_id)
        return task is not None and not self._local.may_be_outdated(task, now)

    # Asking.

    def _advance(self, lookup: _Lookup, now: int) -> None:
        """End a request that has failed, or send it if it is due."""
        outcome = lookup.outcome
        if not outcome.has_failed(now):
            if lookup.due <= now:
                self._ask(lookup, now)
        elif outcome.refusal is None:
            self._fail(lookup, self._leaders.why_unavailable(self.locator.partition_of(lookup)))
        elif outcome.is_in_doubt:
            self._fail(lookup, why_in_doubt(outcome.refusal[1]))
        else:
            self._end(lookup, outcome.refusal[0])

    def _ask(self, lookup: _Lookup, now: int) -> None:
        number = self._outbox.next_request()
        is_write = _may_be_refused_and_done(lookup.message)
        for peer, partition in self.locator.ask(lookup, number, now).items():
            message = replace(lookup.message, request=number, partition=partition)
            self._resender.send_copy(lookup, peer, number, message, is_write=is_write)

    # What peers say.

    def redirected(self, link: bytes, message: Redirect, now: int) -> None:
        """Handle a peer's reply that it lacks the task: ask the next peer, or end the search."""
        copy = self._resender.answered(link, message.request)
        if copy is None:
            return
        lookup = copy.request
        is_current = lookup.outcome.refusal is None and message.request >= lookup.since
        if is_current and not self._search_on(lookup, link, message, now):
            self._fail(lookup, self.locator.why_unsure(lookup))
        else:
            self._advance(lookup, now)

    def _search_on(self, lookup: _Lookup, link: bytes, told: Redirect, now: int) -> bool:
        """Follow a redirect. Return False if nobody is left to ask."""
        if told.task and isinstance(lookup.message, messages.MessageGiven):
            lookup.task, lookup.claimed_by = told.task, None
            lookup.message = replace(lookup.message, task=told.task)
            self.locator.restart(lookup, b"", now)
        elif told.partition == PENDING:
            self.locator.restart(lookup, b"", now + SOON_NS)
        elif self.locator.denied(lookup, link, told.request, told.partition, now, told.keepers):
            return self.locator.widen(lookup, now)
        return True

    def answered(self, link: bytes, message: Answer, now: int) -> None:
        """Report to the client the answer of the peer that has the task.

        A refusal is held back while another copy of the request may still take effect.
        """
        lookup = self._resender.asked(link, message.request)
        if lookup is None or (event := self._event(link, lookup, message)) is None:
            return
        self._resender.answered(link, message.request)
        if isinstance(message, messages.TaskFound) or _is_final(message):
            self._end(lookup, event)
        else:
            self._resender.refused(lookup, (event, message.message), now)
            self._advance(lookup, now)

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

    def _fail(self, lookup: _Lookup, unavailable: str) -> None:
        """Say that a task is unknown, or why nobody can say whether it is."""
        command, request, task = lookup.command, lookup.command.request, lookup.task
        event: msgspec.Struct
        if isinstance(command, commands.LookUpTask):
            event = events.TaskLookedUp(request, None, unavailable, unavailable == UNKNOWN_KEEPER)
        elif isinstance(command, commands.CancelTasks):
            event = events.CancelAnswered(request, task, "", unavailable)
        elif isinstance(command, commands.AskAboutRun):
            event = events.RunAnswered(request, None, lookup.silent, unavailable)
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
        self._resender.finish(lookup)
        self._outbox.emit(event)

    # Time, and news.

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Ask again at once, because another peer may have the answers now."""
        for lookup in self._resender:
            if not lookup.is_at_stores:
                self._resender.schedule(lookup)

    def wake(self, now: Now) -> None:
        """Ask again, and give up what was not answered in time."""
        mono = now.monotonic_ns
        for lookup in self._resender.due_requests(mono):
            self._advance(lookup, mono)

    def work_lists(self) -> WorkLists:
        """Return the open lookups."""
        return (self._resender.times,)

    def deadline(self) -> int:
        """Return when the next unanswered request about a task is repeated or given up."""
        return self._resender.due

    def check(self) -> None:
        """Assert that no copy of a request is remembered after that request has ended."""
        self._resender.check()


def _may_be_refused_and_done(asked: AboutOne) -> bool:
    """Return whether one copy of a request may be carried out although another is refused."""
    if isinstance(
        asked,
        messages.MoveWanted
        | messages.ForkWanted
        | messages.EraseWanted
        | messages.PriorityWanted
        | messages.FeedbackWanted,
    ):
        return not asked.is_dry_run
    return isinstance(asked, messages.MessageGiven)


def _is_final(answer: messages.RunAnswer | messages.GivenTaken) -> bool:
    """Return whether an answer holds whatever becomes of the other copies of its request."""
    is_of_message = isinstance(answer, messages.GivenTaken)
    return not answer.refusal or (is_of_message and answer.refusal in FINAL_REFUSALS)


def decoded_view(
    link: bytes, encoded: bytes | msgspec.Raw, outbox: TaskOutbox
) -> events.TaskView | None:
    """Decode a peer's `TaskView`. If it is invalid, blame that peer and return None."""
    try:
        view = _view_decoder.decode(encoded)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        outbox.blame(link, "a view of a task that does not decode")
        return None
    if view.leader != link:
        outbox.blame(link, "a view of a task that another peer keeps")
        return None
    return view


def check_given(value: msgspec.Raw, name: str) -> None:
    """Raise `Refused` if an answer's or message's value is too large, or the id `name` too long."""
    if len(name) > ID_LIMIT:
        raise Refused("TooLarge", f"an id can have at most {ID_LIMIT} characters")
    if len(value) > ANSWER_LIMIT:
        text = (
            f"a value of {size_text(len(value), ANSWER_LIMIT)} is over the limit of "
            f"{size_text(ANSWER_LIMIT)}: put it into a blob"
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
