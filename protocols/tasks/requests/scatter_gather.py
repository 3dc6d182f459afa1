"""Asks all members at once: for lists of tasks and questions, for a question, and for redrives.

Each member answers for its local store and for the partitions that it leads, and names these. A
survey waits for an election that may be under way, and asks again while a partition is missing. It
ends when all members and partitions have answered, or when its time is up, and names those that
have not. A partition also counts as missing in a round in which a member is sending tasks to it. A
redrive is asked for again only if all members have answered, and only for the tasks that it names
and that none of them had. If an answer is missing, no refusal of a redrive is certain.

In a large mesh, a list asks only the members that may keep tasks (`Leaders.knowing`). So do a
redrive and the search for one question, which go on to all members for ids that they do not find.

The peer repeats a read for up to 5 s while a partition is missing or tasks are on their way to it.
"""

import heapq
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import MemberDown
from protocols.tasks import messages
from protocols.tasks.commands import AnswerQuestion, ListQuestions, ListTasks, RedriveTasks
from protocols.tasks.context import ClientContext
from protocols.tasks.events import (
    GivenAnswered,
    QuestionsListed,
    TasksListed,
    TasksRedriven,
    TaskView,
)
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import (
    ANY_PARTITION,
    NIL,
    QUESTIONS_LIMIT,
    REDRIVEN_LIMIT,
    AboutAll,
    QuestionView,
)
from protocols.tasks.operations.cancel import USER_BYTES
from protocols.tasks.operations.redrive import UNKNOWN_HERE
from protocols.tasks.parameters import (
    LISTED_EVERYWHERE_BYTES,
    LISTED_EVERYWHERE_LIMIT,
    LISTED_LIMIT,
    LOOKUPS_LIMIT,
    NEVER,
)
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.requests.lookups import (
    BUSY_NS,
    ID_LIMIT,
    Lookups,
    check_given,
    decoded_view,
)
from protocols.tasks.requests.redrive_rounds import RedriveRounds
from protocols.tasks.routing.locator import UNKNOWN_KEEPER, Absentees
from protocols.tasks.routing.resender import (
    SOON_NS,
    Pace,
    Request,
    Resender,
)
from protocols.tasks.state.task import FINISHED, UNFINISHED
from protocols.wire import NAME_LIMIT, encode

AGAIN_NS = 500 * MILLISECOND_NS
"""A silent member is asked again after this time and then less often, except for a redrive."""
ROUNDS = Pace(SOON_NS, SECOND_NS)
"""The pauses between the rounds of a survey that misses a partition."""
ELECTION_NS = 5 * SECOND_NS
"""How long after the loss of a leader its successor is waited for."""
PAGES_NS = 10 * SECOND_NS
"""How much longer a list of many pages may take."""
RUN_PAGES_NS = 120 * SECOND_NS
"""The same for the list of one run, which cannot be continued later, and which an erasure needs."""
PREPARING_NS = 25 * SECOND_NS
"""How long a member may take to prepare the redrive of a large run. The next redrive continues."""
SEARCH_NS = 3 * SECOND_NS
"""How long a search for text goes on, before it says how far it got."""
OWN_PAGE_NS = MILLISECOND_NS
"""The pause between two pages that this peer asks of itself. Without it they would be one step."""
QUESTIONS_BYTES = 16 * 1024 * 1024
"""Of the questions that all members together tell for one list."""

Command = ListTasks | RedriveTasks | ListQuestions | AnswerQuestion
Answer = messages.TasksTold | messages.RedriveTold | messages.QuestionsFound | messages.KeeperFound


class _Survey(Request):
    """What somebody here wants of all members, and what they have said so far.

    Its outcome ends with the round that is under way, and has no end between rounds.

    Attributes:
        waiting: The members that have not answered in this round, and how many tasks each has told.
        absentees: The peers that cannot be asked, if the survey is for one question.
        asks_all: Every member is asked, also in a large mesh.
        covered: The partitions whose leaders have answered.
        importing: The partitions that members were sending tasks to in this round.
        left: How many more tasks or questions each member has than it has told.
        searched_to: How far each member has searched, if it has older tasks.
        own_page: The next request to this peer itself, which is sent at `own_page_at`.
    """

    def __init__(
        self, command: Command, message: AboutAll, absentees: Absentees, begun: int
    ) -> None:
        super().__init__(ANY_PARTITION, Pace(AGAIN_NS, 4 * AGAIN_NS))
        self.command = command
        self.message = message
        self.begun = begun
        self.waiting: dict[bytes, int] = {}
        self.absentees = absentees
        self.asks_all = isinstance(command, ListTasks) and command.asks_all
        self.round_pause = 0
        self.has_asked_all = False
        self.covered: set[int] = set()
        self.importing: set[int] = set()
        self.views: dict[str, TaskView] = {}
        self.questions: dict[str, QuestionView] = {}
        self.left: dict[bytes, int] = {}
        self.searched_to: dict[bytes, tuple[int, str]] = {}
        self.own_page, self.own_page_at = message, NEVER
        self.size = 0
        self.redrive = RedriveRounds(command.tasks if isinstance(command, RedriveTasks) else ())

    @property
    def unheard(self) -> tuple[bytes, ...]:
        """The members that have not answered a redrive, and may have carried it out."""
        return tuple(dict.fromkeys(copy.peer for copy in self.outcome.open_writes))


class Surveys(Part):
    """Sends clients' list, question and redrive requests to all members, and merges the answers."""

    def __init__(self, context: ClientContext, lookups: Lookups) -> None:
        self._me = context.me
        self._parameters = context.parameters
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._lookups = lookups
        self._outbox = context.outbox
        self._surveys: dict[int, _Survey] = {}
        self._resender: Resender[_Survey] = Resender(context.leaders, context.outbox)

    # From clients.

    def want(self, command: Command, now: Now) -> None:
        """Start asking all members for a client's list, redrive or question.

        Raises:
            Refused: Busy, InvalidInput, or TooLarge.
        """
        if len(self._surveys) >= LOOKUPS_LIMIT:
            raise Refused(
                "Busy",
                f"this peer already has {LOOKUPS_LIMIT} requests waiting for other peers, "
                "which is the limit: try again shortly",
                BUSY_NS,
            )
        skill = command.skill if isinstance(command, RedriveTasks) else ""
        if "@" in skill and not all(skill.partition("@")):
            text = f"{skill[:64]!r} is not a skill: give NAME or NAME@VERSION"
            raise Refused("InvalidInput", text)
        absentees = Absentees(_question_of(command), self._catalogue, self._leaders)
        survey = _Survey(command, _message_for(command), absentees, now.monotonic_ns)
        self._renumber(survey)
        if isinstance(command, RedriveTasks):
            nonce = command.nonce or f"{self._me[:8].hex()}/{survey.message.request}"
            survey.message = replace(
                survey.message, nonce=nonce, limits=command.limits, repeat=command.repeat
            )
        if _may_match(command):
            self._look_at(survey, now.monotonic_ns)
        else:
            survey.covered.update(self._missing(survey))
            self._end(survey)

    def _renumber(self, survey: _Survey) -> None:
        self._surveys.pop(survey.message.request, None)
        survey.message = replace(survey.message, request=self._outbox.next_request())
        survey.own_page_at = NEVER
        self._surveys[survey.message.request] = survey

    # Rounds.

    def _look_at(self, survey: _Survey, now: int) -> None:
        """Start a round, repeat its questions, or end it."""
        is_patient = now < survey.begun + ELECTION_NS
        is_electing = is_patient and self._leaders.may_be_electing(ELECTION_NS, now)
        if survey.outcome.ends == NEVER:
            if is_electing and not self._leaders.are_all_reachable(now) and self._waits(survey):
                self._resender.schedule(survey, now + SOON_NS)
                return
            asked = self._catalogue.everybody() if survey.asks_all else self._leaders.knowing(now)
            survey.waiting = dict.fromkeys(asked, 0)
            survey.has_asked_all = len(asked) > len(self._catalogue.members)
            survey.searched_to.clear()
            if _question_of(survey.command):
                survey.absentees.members_asked()
            self._resender.set_end(survey, now + self._parameters.lookup_ns)
        elif not survey.waiting or survey.outcome.has_failed(now):
            survey.covered -= survey.importing
            survey.importing.clear()
            may_change = is_electing or (is_patient and self._leaders.are_all_reachable(now))
            is_missed = not survey.has_asked_all and self._looks_further(survey)
            survey.asks_all |= is_missed
            if is_missed or self._has_next_redrive(survey):
                survey.covered.clear()
                self._resender.set_end(survey, NEVER)
                self._renumber(survey)
                self._look_at(survey, now)
            elif self._is_covered(survey) or not may_change or not (rest := _rest_of(survey)):
                self._end(survey)
            else:
                survey.message = rest
                self._renumber(survey)
                survey.waiting = {}
                self._resender.set_end(survey, NEVER)
                survey.round_pause = ROUNDS.after(survey.round_pause)
                self._resender.schedule(survey, now + survey.round_pause)
            return
        self._ask(survey, now)

    def _looks_further(self, survey: _Survey) -> bool:
        """Return whether an id has not been found, and narrow a redrive down to those ids."""
        if not isinstance(survey.message, messages.RedriveWanted):
            return bool(_question_of(survey.command))
        rest = _rest_of(survey) if self._is_covered(survey) else None
        if not (isinstance(rest, messages.RedriveWanted) and rest.tasks):
            return False
        survey.message = rest
        return True

    def _ask(self, survey: _Survey, now: int) -> None:
        message = survey.message
        if isinstance(message, messages.RedriveWanted):
            self._resender.schedule(survey, NEVER)
            for peer in survey.waiting:
                self._resender.send_copy(survey, peer, message.request, message, is_write=True)
        else:
            self._resender.await_answer(survey, now)
            for peer in survey.waiting:
                self._outbox.send(peer, _next_page(peer, survey))

    def _has_next_redrive(self, survey: _Survey) -> bool:
        """Move a redrive on to its next round, if it needs one and knows enough for that."""
        asked = survey.message
        if not isinstance(asked, messages.RedriveWanted) or not self._is_covered(survey):
            return False
        survey.message = survey.redrive.next_round(asked) or asked
        return survey.message is not asked

    def _waits(self, survey: _Survey) -> bool:
        """Return whether a round is put off for an election. A single question may be found now."""
        is_first_look = survey.due == 0
        return not (is_first_look and _question_of(survey.command))

    def _is_covered(self, survey: _Survey) -> bool:
        leaders = self._leaders
        return leaders.count > 0 and not self._missing(survey)

    def _missing(self, survey: _Survey) -> tuple[int, ...]:
        leaders = self._leaders
        count = leaders.count or leaders.stored_count or 1
        return tuple([each for each in range(count) if each not in survey.covered])

    def _ask_for_more(self, peer: bytes, survey: _Survey, page: AboutAll, now: int) -> None:
        if peer == self._me:
            survey.own_page, survey.own_page_at = page, now + OWN_PAGE_NS
        else:
            self._outbox.send(peer, page)

    # What members say.

    def _asked(self, link: bytes, number: int, kind: type) -> _Survey | None:
        survey = self._surveys.get(number)
        is_asked = survey is not None and link in survey.waiting and type(survey.message) is kind
        return survey if is_asked else None

    def _answered(self, link: bytes, survey: _Survey, answer: Answer | None, now: int) -> None:
        del survey.waiting[link]
        if answer is not None:
            self._resender.answered(link, answer.request)
            survey.covered.update(answer.partitions)
            survey.importing.update(answer.importing)
        if isinstance(answer, messages.QuestionsFound | messages.KeeperFound):
            survey.absentees.reported(answer.keepers)
        if not survey.waiting:
            self._look_at(survey, now)

    def listed(self, link: bytes, message: messages.TasksTold, now: int) -> None:
        """Add a page of a member's tasks to a list, and ask for the next page if it is needed."""
        survey = self._asked(link, message.request, messages.TasksWanted)
        if survey is None or message.skip != survey.waiting[link]:
            return
        assert isinstance(survey.command, ListTasks), "tasks were asked for"
        before, reached = survey.searched_to.get(link), message.searched_to
        if before is not None and reached is not None and reached >= before:
            return  # It repeats an earlier page, which had no match.
        views = [decoded_view(link, encoded, self._outbox) for encoded in message.views]
        for view in views:
            if view is None:
                return
            # A call on the fast path may also be in a local store, where it counts for less.
            if view.partition != LOCAL or view.task not in survey.views:
                survey.views[view.task] = view
        told = survey.waiting[link] = message.skip + len(views)
        survey.size += sum(map(len, message.views))
        is_enough = told >= _most(survey.command) or survey.size >= LISTED_EVERYWHERE_BYTES
        survey.searched_to.pop(link, None)
        if reached is not None:
            survey.searched_to[link] = reached
            is_text = survey.command.only is not None and survey.command.only.text
            is_enough = is_enough or now >= survey.begun + (SEARCH_NS if is_text else PAGES_NS)
        if (reached is not None or (message.left and views)) and not is_enough:
            is_run = survey.command.only is not None and survey.command.only.run
            latest = survey.begun + ELECTION_NS + (RUN_PAGES_NS if is_run else PAGES_NS)
            self._resender.set_end(survey, min(now + self._parameters.lookup_ns, latest))
            self._ask_for_more(link, survey, _next_page(link, survey), now)
            return
        survey.left[link] = message.left
        self._answered(link, survey, message, now)

    def redriven(self, link: bytes, message: messages.RedriveTold, now: int) -> None:
        """Record which tasks a member has redriven, and why it has not redriven others."""
        survey = self._asked(link, message.request, messages.RedriveWanted)
        if survey is None:
            return
        assert isinstance(survey.message, messages.RedriveWanted), "a redrive was asked for"
        before, reached = survey.searched_to.get(link), message.searched_to
        if message.is_preparing and now < survey.begun + PREPARING_NS:
            self._resender.set_end(survey, now + self._parameters.unavailable_ns)
            page = replace(survey.message, after=before, begun_ns=message.begun_ns)
            self._ask_for_more(link, survey, page, now)
            return
        survey.redrive.has_more |= message.is_preparing
        survey.redrive.told(survey.message, message)
        if before is not None and reached is not None and reached >= before:
            return  # It repeats an earlier page.
        survey.searched_to.pop(link, None)
        if reached is not None:
            survey.searched_to[link] = reached
            if now < survey.begun + PAGES_NS and survey.redrive.has_room:
                self._resender.set_end(survey, now + self._parameters.lookup_ns)
                page = replace(survey.message, after=reached, begun_ns=message.begun_ns)
                self._ask_for_more(link, survey, page, now)
                return
            survey.redrive.has_more = True
        self._answered(link, survey, message, now)

    def questions_found(self, link: bytes, message: messages.QuestionsFound, now: int) -> None:
        """Add the questions that a member has reported to the list that a client has asked for."""
        survey = self._asked(link, message.request, messages.QuestionsWanted)
        if survey is None:
            return
        survey.left[link] = message.left
        wanted = _question_of(survey.command)
        for view in message.questions:
            if wanted and view.id != wanted:
                self._outbox.blame(link, "a question that was not asked for")
            elif view.id not in survey.questions:
                survey.size += len(encode(view))
                if survey.size > QUESTIONS_BYTES:
                    survey.left[link] += 1
                else:
                    survey.questions[view.id] = view
        if wanted and survey.questions:
            survey.waiting.clear()
            survey.covered.update(self._missing(survey))
            self._end(survey)
        else:
            self._answered(link, survey, message, now)

    def keeper_found(self, link: bytes, message: messages.KeeperFound, now: Now) -> None:
        """Handle a member's reply on whether it has a question, and send the answer if it does."""
        survey = self._asked(link, message.request, messages.KeeperWanted)
        if survey is None:
            return
        assert isinstance(survey.command, AnswerQuestion), "a question was looked for"
        if message.task:
            self._resender.finish(self._surveys.pop(message.request))
            self._lookups.give_answer(survey.command, message.task, message.place, now)
        else:
            self._answered(link, survey, message, now.monotonic_ns)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Stop waiting for a member that is gone."""
        for survey in [each for each in self._surveys.values() if member.peer in each.waiting]:
            self._answered(member.peer, survey, None, now.monotonic_ns)

    # The end.

    def _end(self, survey: _Survey) -> None:
        command, silent, missing = survey.command, self._silent(survey), self._missing(survey)
        left = sum(survey.left.values())
        event: msgspec.Struct
        match command:
            case ListTasks():
                newest, unsearched = _newest(command, survey)
                left += len(survey.views) - len(newest)
                event = TasksListed(command.request, newest, silent, left, missing, unsearched)
            case RedriveTasks():
                reasons, unknown = self._refusals(survey)
                redriven, refused = tuple(survey.redrive.redriven), tuple(reasons.items())
                event = TasksRedriven(
                    command.request,
                    redriven,
                    refused,
                    survey.unheard,
                    missing,
                    unknown,
                    survey.redrive.has_more,
                )
            case ListQuestions():
                order = attrgetter("asked_wall_ns", "task", "place")
                found = sorted(survey.questions.values(), key=order)
                told = tuple(found[: min(command.limit, QUESTIONS_LIMIT)])
                left += len(found) - len(told)
                is_unmet = survey.absentees.has_unknown and not told
                event = QuestionsListed(command.request, told, left, silent, missing, is_unmet)
            case AnswerQuestion():
                unsure = self._why_unsure(survey)
                text = f"no peer knows a question {command.question!r}"
                if unsure:
                    text = f"no reachable peer knows a question {command.question!r}: {unsure}"
                event = GivenAnswered(
                    command.request, "Unreachable" if unsure else "UnknownQuestion", text
                )
        self._resender.finish(self._surveys.pop(survey.message.request))
        self._outbox.emit(event)

    def _refusals(self, survey: _Survey) -> tuple[dict[str, str], tuple[str, ...]]:
        """Return why tasks were not redriven, and those of them for which that is not certain."""
        unheard = ", ".join(map(self._catalogue.name_of, survey.unheard))
        unheard = unheard and f"{unheard} did not answer"
        unsure = self._why_unsure(survey) or unheard
        reasons, unknown = dict(survey.redrive.refused()), []
        for task, reason in reasons.items():
            is_found = reason != UNKNOWN_HERE
            if doubt := (unheard if is_found else unsure):
                unknown.append(task)
                reasons[task] = (
                    f"it may or may not have been redriven, because {doubt}; check its state "
                    "before you submit it again"
                ) + (f". Another answer was: {reason}" if is_found else "")
            elif not is_found:
                reasons[task] = self._lookups.locator.why_out_of_reach(task) or UNKNOWN_HERE
        return reasons, tuple(unknown)

    def _silent(self, survey: _Survey) -> tuple[bytes, ...]:
        """Return the peers whose answers are missing, and absent ones that may have a question."""
        question = _question_of(survey.command)
        if not _is_id(question) or question in survey.questions:
            return tuple(survey.waiting)
        return tuple(dict.fromkeys((*survey.waiting, *survey.absentees.peers())))

    def _why_unsure(self, survey: _Survey) -> str:
        """Return why what was not found may exist all the same, or an empty string."""
        if not self._is_covered(survey):
            return self._leaders.why_unavailable(next(iter(self._missing(survey)), ANY_PARTITION))
        if silent := ", ".join(map(self._catalogue.name_of, self._silent(survey))):
            return f"{silent} did not answer"
        return UNKNOWN_KEEPER if survey.absentees.has_unknown else ""

    def wake(self, now: Now) -> None:
        """Ask again, and end what was not answered in time."""
        mono = now.monotonic_ns
        for survey in self._resender.due_requests(mono):
            self._look_at(survey, mono)
        for survey in self._surveys.values():
            if survey.own_page_at <= mono:
                survey.own_page_at = NEVER
                self._outbox.send(self._me, survey.own_page)

    def work_lists(self) -> WorkLists:
        """Return the open surveys."""
        return (self._surveys,)

    def deadline(self) -> int:
        """Return when a request to all members next has to be repeated, continued or given up."""
        if not self._surveys:
            return NEVER
        return min(self._resender.due, *[each.own_page_at for each in self._surveys.values()])

    def check(self) -> None:
        """Assert that nothing is left of surveys that have ended."""
        self._resender.check()


def _message_for(command: Command) -> AboutAll:
    """Return what all members are asked for a command.

    Raises:
        Refused: It is too large to be taken anywhere.
    """
    match command:
        case ListTasks():
            limit = max(0, min(command.limit, LISTED_LIMIT))
            return messages.TasksWanted(
                0, _states(command), limit, command.only_workflows, histories=command.histories,
                only=command.only,
            )  # fmt: skip
        case RedriveTasks():
            if len(command.tasks) > REDRIVEN_LIMIT:
                raise Refused("TooLarge", f"at most {REDRIVEN_LIMIT} tasks can be redriven at once")
            tasks = tuple(filter(_is_id, command.tasks))
            return messages.RedriveWanted(
                0, tasks, command.skill, command.with_failed, command.raise_budget,
                user=command.user[:USER_BYTES],
            )  # fmt: skip
        case ListQuestions():
            check_given(NIL, command.question)
            limit = max(1, min(command.limit, QUESTIONS_LIMIT))
            return messages.QuestionsWanted(0, command.question, limit, command.audience)
    check_given(command.value, command.question)
    if len(command.user) > NAME_LIMIT or len(command.key) > NAME_LIMIT:
        raise Refused(
            "TooLarge",
            f"the user name and the key of an answer can each have at most {NAME_LIMIT} characters",
        )
    return messages.KeeperWanted(0, command.question)


def _next_page(peer: bytes, survey: _Survey) -> AboutAll:
    """Return the request for what a member has yet to tell."""
    message = survey.message
    if isinstance(message, messages.TasksWanted):
        return replace(message, skip=survey.waiting[peer], after=survey.searched_to.get(peer))
    return message


def _newest(
    command: ListTasks, survey: _Survey
) -> tuple[tuple[TaskView, ...], tuple[int, str] | None]:
    """Return the tasks of a list, and where to go on if it is short because a search was cut off.

    The list ends where the first member stopped, so that it has no gaps.
    """
    position = attrgetter("accepted_wall_ns", "task")
    reached = max(survey.searched_to.values(), default=None)
    views = [view for view in survey.views.values() if reached is None or position(view) >= reached]
    newest = tuple(heapq.nlargest(_most(command), views, key=position))
    return newest, reached if len(newest) < _most(command) else None


def _rest_of(survey: _Survey) -> AboutAll | None:
    """Return what can safely be asked again after a round that has missed a partition."""
    if not isinstance(survey.message, messages.RedriveWanted):
        return survey.message
    return None if survey.outcome.is_in_doubt else survey.redrive.rest_of(survey.message)


def _question_of(command: Command) -> str:
    """Return the id of the one question that a command is about, or an empty string."""
    return command.question if isinstance(command, ListQuestions | AnswerQuestion) else ""


def _is_id(text: str) -> bool:
    return 0 < len(text) <= ID_LIMIT


def _states(command: ListTasks) -> tuple[str, ...]:
    """Return the states that are asked for and exist, each once."""
    return tuple(
        state for state in (*UNFINISHED, *FINISHED, "scheduling") if state in command.states
    )


def _may_match(command: Command) -> bool:
    """Return whether any task could match. If not, nobody is asked: no filter means all tasks."""
    if isinstance(command, ListTasks):
        return not command.states or bool(_states(command))
    if isinstance(command, RedriveTasks):
        has_id = not command.tasks or any(map(_is_id, command.tasks))
        return has_id and len(command.skill) <= NAME_LIMIT
    return True


def _most(command: ListTasks) -> int:
    """Return how many tasks are told at most."""
    return max(0, min(command.limit, LISTED_EVERYWHERE_LIMIT))
