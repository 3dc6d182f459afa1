"""Answers the requests that `requests/` sends: about one task, and about all that are here."""

from msgspec.structs import replace

from protocols.errors import Malformed
from protocols.identity import Keyring
from protocols.machine import Now
from protocols.tasks import messages
from protocols.tasks.cancelling import judged
from protocols.tasks.custodian import Custodian
from protocols.tasks.ids import LOCAL
from protocols.tasks.leaders import Leaders
from protocols.tasks.messages import (
    KEEPERS_LIMIT,
    NOT_HERE,
    PENDING,
    AboutAll,
    AboutOne,
    Redirect,
    TaskFound,
)
from protocols.tasks.state.schedule import is_schedule
from protocols.tasks.state.task import Task
from protocols.tasks.stored.mail import stored_mailbox
from protocols.tasks.stored.reading import peek

Survey = messages.TasksTold | messages.RedriveTold | messages.QuestionsFound | messages.KeeperFound


class Answering:
    """Answers for one custodian."""

    def __init__(self, keyring: Keyring, leaders: Leaders, custodian: Custodian) -> None:
        self._keyring = keyring
        self._leaders = leaders
        self._custodian = custodian
        self._outbox = custodian.outbox

    def about_one(self, link: bytes, message: AboutOne, now: Now) -> None:
        """Carry out a request about a task, or say where to ask.

        Every answer for a partition is confirmed by its majority, because a leader that has been
        replaced may not know it yet.
        """
        partitions = self._custodian.partitions
        if type(message) is messages.FindTask and self._show_paged_out(link, message, now):
            return
        if type(message) is messages.MessageGiven and self._mail_paged_out(link, message, now):
            return
        found = partitions.locate(message.task, message.partition, now, can_wait=True)
        if isinstance(found, Task) and found.is_clearing and type(message) is not messages.FindTask:
            found = PENDING
        if not isinstance(found, Task):
            if found == NOT_HERE and message.partition in partitions.loading:
                found = PENDING
            is_prompt = found in (NOT_HERE, PENDING)
            leaders = self._leaders
            keepers = (*leaders.absent_keepers(message.task), *leaders.keepers(message.task))
            redirect = Redirect(message.request, found, keepers=keepers[:KEEPERS_LIMIT])
            self._outbox.send(link, redirect, prompt=is_prompt)
            return
        partitions.confirm(found.partition)
        mark = self._outbox.mark()
        self._carry_out(link, message, found, now)
        # A message or an answer has its task replicated, and is acknowledged after that.
        is_gift = isinstance(message, messages.MessageGiven | messages.AnswerGiven)
        if found.partition == LOCAL and not is_gift:
            self._outbox.local_since(mark)

    def _show_paged_out(self, link: bytes, message: messages.FindTask, now: Now) -> bool:
        """Answer a lookup without paging the task in, if it is paged out. Return whether it is."""
        custodian = self._custodian
        if message.task in custodian.store.tasks:
            return False
        found = custodian.partitions.paged_out(message.task, message.partition)
        peeked = None if found is None else peek(found[0], message.task, with_steps=True)
        if peeked is not None:
            custodian.partitions.confirm(peeked.task.partition)
            view = custodian.queries.shown(peeked.task, now, peeked.paged_out)
            self._outbox.send(link, TaskFound(message.request, view))
        return peeked is not None

    def _mail_paged_out(self, link: bytes, message: messages.MessageGiven, now: Now) -> bool:
        """Take a message without paging its task in, and return whether that was possible."""
        custodian = self._custodian
        if message.task in custodian.store.tasks or custodian.loader.is_reading(message.task):
            return False
        if (stored := stored_mailbox(custodian.partitions, message)) is not None:
            custodian.answers.message(link, message, now, stored)
        return stored is not None

    def _carry_out(self, link: bytes, message: AboutOne, task: Task, now: Now) -> None:
        custodian = self._custodian
        match message:
            case messages.ExportWanted() | messages.DetailsWanted() | messages.MoveWanted():
                custodian.run_requests.answer(link, message, task, now)
            case messages.ForkWanted():
                if not custodian.run_requests.fork(link, message, task, now):
                    custodian.pager.pin(task, now)
            case messages.EraseWanted():
                custodian.erasure.answer(link, message, task, now)
            case messages.AnswerGiven():
                custodian.answers.answer(link, message, now)
            case messages.MessageGiven() if task.envelope.stands_for:
                shared = task.envelope.stands_for
                if custodian.actor_calls.has_arrived(task):
                    self._outbox.send(link, Redirect(message.request, NOT_HERE, shared))
                else:
                    self._outbox.send(link, Redirect(message.request, messages.PENDING))
            case messages.MessageGiven() if is_schedule(task):
                custodian.schedules.message(task, link, message, now)
            case messages.MessageGiven():
                custodian.answers.message(link, message, now)
            case _:
                if isinstance(message, messages.CancelTask):
                    try:
                        custodian.cancel_task(task, judged(self._keyring, link, message), now)
                    except Malformed as error:
                        self._outbox.blame(link, str(error))
                        return
                    if custodian.interrupted.may_have_unseen_twin(task, now.monotonic_ns):
                        self._outbox.send(link, Redirect(message.request, PENDING))
                        return
                view = custodian.queries.shown(task, now)
                self._outbox.send(link, TaskFound(message.request, view))

    def about_all(self, link: bytes, message: AboutAll, now: Now) -> None:
        """Answer for the local store and for the partitions that are led here, and name these.

        Frozen tasks are in neither, so the answer also names the partitions that they are going to.
        """
        custodian = self._custodian
        answer: Survey | None
        is_miss = False
        match message:
            case messages.TasksWanted():
                answer = custodian.queries.listed(message)
            case messages.RedriveWanted():
                answer = custodian.redrives.redrive(link, message, now)
                is_miss = bool(message.shared)
            case messages.QuestionsWanted():
                answer = custodian.all_questions.wanted(message, now)
                is_miss = bool(message.question) and not answer.questions
                if is_miss:
                    answer = replace(answer, keepers=self._absent(message.question))
            case messages.KeeperWanted():
                answer = custodian.all_questions.keeper(message)
                is_miss = not answer.task
                if is_miss:
                    answer = replace(answer, keepers=self._absent(message.question))
        if answer is None:
            return
        led = tuple(custodian.partitions.by_number)
        for partition in led if is_miss else ():
            custodian.partitions.confirm(partition)
        importing = tuple(custodian.store.importing)
        if custodian.store.frozen and not self._leaders.count:
            importing = tuple(range(messages.PARTITIONS_LIMIT))  # They may belong to any.
        self._outbox.send(link, replace(answer, partitions=led, importing=importing))

    def _absent(self, question: str) -> tuple[bytes, ...]:
        return tuple(self._leaders.absent_keepers_of_question(question)[:KEEPERS_LIMIT])
