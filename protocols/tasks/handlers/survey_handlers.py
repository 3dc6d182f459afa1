"""Answers the requests about all tasks or questions of a peer: lists, searches and redrives."""

from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks import messages
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import KEEPERS_LIMIT, AboutAll
from protocols.tasks.operations.list_questions import AllQuestions
from protocols.tasks.operations.queries import Queries
from protocols.tasks.operations.redrive import Redrives
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import Task

Survey = messages.TasksTold | messages.RedriveTold | messages.QuestionsFound | messages.KeeperFound


class SurveyHandlers:
    """Answers list, search and redrive requests for the local store and the led partitions."""

    def __init__(
        self,
        context: LeaderContext,
        local: LocalStore,
        queries: Queries,
        all_questions: AllQuestions,
        redrives: Redrives,
    ) -> None:
        self._leaders = context.leaders
        self._local = local
        self._partitions = context.partitions
        self._queries = queries
        self._all_questions = all_questions
        self._redrives = redrives
        self._outbox = context.outbox

    def about_all(self, link: bytes, message: AboutAll, now: Now) -> None:
        """Answer a request that goes to all members: to list tasks or questions, or to redrive.

        The answer covers the local store and the partitions that are led here, and names these.
        Frozen tasks are in neither, so the answer also names the partitions that they are going to.
        """
        answer: Survey | None
        is_miss = False
        asker: Task | None = None
        match message:
            case messages.TasksWanted():
                try:
                    with self._partitions.inspecting():
                        answer = self._queries.listed(message, now)
                except Refused:  # An answer that names no partition shows them as unavailable.
                    self._outbox.send(link, messages.TasksTold(message.request, (), message.skip))
                    return
            case messages.RedriveWanted():
                answer = self._redrives.redrive(link, message, now)
                is_miss = bool(message.shared)
            case messages.QuestionsWanted():
                answer = self._all_questions.wanted(message, now)
                is_miss = bool(message.question) and not answer.questions
                if is_miss:
                    answer = replace(answer, keepers=self._absent(message.question))
            case messages.KeeperWanted():
                answer = self._all_questions.keeper(message)
                is_miss = not answer.task
                asker = None if is_miss else self._queries.read(answer.task, with_steps=False)
                if is_miss:
                    answer = replace(answer, keepers=self._absent(message.question))
        if answer is None:
            return
        led = tuple(self._partitions.by_number)
        for partition in led if is_miss else ():
            self._partitions.confirm(partition)
        answer = replace(answer, partitions=led, importing=self._local.moving_to())
        if asker is None:
            self._outbox.send(link, answer)
        else:
            self._outbox.send_about(asker, link, answer)

    def _absent(self, question: str) -> tuple[bytes, ...]:
        return tuple(self._leaders.absent_keepers_of_question(question)[:KEEPERS_LIMIT])
