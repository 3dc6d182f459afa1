"""Finds the task that a request names, and passes the request to the operation that it is for."""

from protocols.machine import Now
from protocols.tasks import messages
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import (
    KEEPERS_LIMIT,
    NOT_HERE,
    PENDING,
    AboutOne,
    Redirect,
    TaskFound,
)
from protocols.tasks.operations.cancel import Cancels
from protocols.tasks.operations.erase import Erasure
from protocols.tasks.operations.feedback import Feedback
from protocols.tasks.operations.priority import Priorities
from protocols.tasks.operations.queries import Queries
from protocols.tasks.operations.run_requests import RunRequests
from protocols.tasks.operations.signals_and_answers import SignalsAndAnswers
from protocols.tasks.paging.loading import Loader
from protocols.tasks.paging.pager import Pager
from protocols.tasks.state.task import UNFINISHED, Task
from protocols.tasks.stored.mail import stored_mailbox
from protocols.tasks.stored.reading import peek


class LookupHandlers:
    """Handles requests about a single task at its leader, such as lookups, cancels and forks."""

    def __init__(
        self,
        context: LeaderContext,
        loader: Loader,
        pager: Pager,
        queries: Queries,
        answers: SignalsAndAnswers,
        run_requests: RunRequests,
        erasure: Erasure,
        cancels: Cancels,
        priorities: Priorities,
        feedback: Feedback,
    ) -> None:
        self._store = context.store
        self._partitions = context.partitions
        self._stand_ins = context.hooks.stand_ins
        self._built_in = context.hooks.skills
        self._loader = loader
        self._pager = pager
        self._queries = queries
        self._answers = answers
        self._run_requests = run_requests
        self._erasure = erasure
        self._cancels = cancels
        self._priorities = priorities
        self._feedback = feedback
        self._of_features = context.hooks.task_requests
        self._outbox = context.outbox
        self._leaders = context.leaders

    def about_one(self, link: bytes, message: AboutOne, now: Now) -> None:
        """Carry out a request about one task, or redirect the sender if the task is not here.

        Every answer for a partition is confirmed by its majority, because a leader that has been
        replaced may not know it yet.
        """
        mark = self._outbox.mark()
        self._answer(link, message, now)
        self._partitions.answered(mark)

    def _answer(self, link: bytes, message: AboutOne, now: Now) -> None:
        partitions = self._partitions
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
        self._carry_out(link, message, found, now)
        # These requests have their task replicated, and are acknowledged after that.
        is_gift = isinstance(
            message, messages.MessageGiven | messages.AnswerGiven | messages.PriorityWanted
        )
        if is_gift and found.partition not in partitions.by_number:
            partitions.note_read(partitions.partition_of(found.id))

    def _show_paged_out(self, link: bytes, message: messages.FindTask, now: Now) -> bool:
        """Answer a lookup without paging the task in, if it is paged out. Return whether it is."""
        if message.task in self._store.tasks:
            return False
        found = self._partitions.paged_out(message.task, message.partition)
        peeked = None if found is None else peek(found[0], message.task, with_steps=True)
        if peeked is not None:
            self._partitions.confirm(peeked.task.partition)
            view = self._queries.shown(peeked.task, now, peeked.paged_out)
            self._outbox.send(link, TaskFound(message.request, view))
        return peeked is not None

    def _mail_paged_out(self, link: bytes, message: messages.MessageGiven, now: Now) -> bool:
        """Take a message without paging its task in, and return whether that was possible."""
        if message.task in self._store.tasks or self._loader.is_reading(message.task):
            return False
        if (stored := stored_mailbox(self._partitions, message)) is not None:
            self._answers.message(link, message, now, stored)
        return stored is not None

    def _carry_out(self, link: bytes, message: AboutOne, task: Task, now: Now) -> None:
        is_open = task.state in UNFINISHED
        match message:
            case messages.ExportWanted() | messages.DetailsWanted() | messages.MoveWanted():
                self._run_requests.answer(link, message, task, now)
            case messages.ForkWanted():
                if not self._run_requests.fork(link, message, task, now):
                    self._pager.pin(task, now)
            case messages.PriorityWanted():
                if not self._priorities.answer(link, message, task, now):
                    self._pager.pin(task, now)
            case messages.FeedbackWanted():
                self._feedback.answer(link, message, task, now)
            case _ if type(message) in self._of_features:
                self._of_features[type(message)](link, message, task, now)
            case messages.EraseWanted():
                self._erasure.answer(link, message, task, now)
            case messages.AnswerGiven():
                self._answers.answer(link, message, now)
            case messages.MessageGiven() if task.envelope.stands_for:
                shared = task.envelope.stands_for
                if all(each.has_arrived(task) for each in self._stand_ins):
                    self._outbox.send(link, Redirect(message.request, NOT_HERE, shared))
                else:
                    self._outbox.send(link, Redirect(message.request, messages.PENDING))
            case messages.MessageGiven() if task.envelope.skill in self._built_in and is_open:
                self._built_in[task.envelope.skill].message(task, link, message, now)
            case messages.MessageGiven():
                self._answers.message(link, message, now)
            case messages.CancelTask():
                self._cancels.answer(link, message, task, now)
            case _:
                view = self._queries.shown(task, now)
                self._outbox.send(link, TaskFound(message.request, view))
