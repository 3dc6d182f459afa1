"""Brings what people and clients want at this peer to whoever keeps it, wherever that is.

Open questions are asked of all members at once. An answer, or a message for a task, first looks
for its custodian the same way, and then goes there alone. Where two keep the task, since a client
that lost its home submitted it anew, both are given it, and it counts if one takes it. This peer is
asked like any other. Messages may be lost, so each is sent again; what comes twice is the same.
"""

import hashlib
from collections.abc import Iterable

import msgspec

from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.answers import ANSWERED
from protocols.tasks.catalogue import Catalogue, Voice
from protocols.tasks.commands import AnswerQuestion, ListQuestions, SendToTask
from protocols.tasks.events import GivenAnswered, QuestionsListed
from protocols.tasks.keepers import NamingOutbox
from protocols.tasks.messages import (
    ANSWER_LIMIT,
    QUESTIONS_LIMIT,
    Answered,
    AnswerGiven,
    GivenTaken,
    KeeperFound,
    KeeperWanted,
    MessageGiven,
    QuestionsFound,
    QuestionsWanted,
    QuestionView,
)
from protocols.tasks.parameters import LOOKUPS_LIMIT, NEVER, TaskParameters
from protocols.wire import encode

AGAIN_NS = 500 * MILLISECOND_NS
"""What got no answer is sent again."""
GIVE_NS = 10 * SECOND_NS
"""How long a custodian that was found may take to say that it has something."""
FOUND_BYTES = 16 * 1024 * 1024
"""Of the questions that all members together tell for one list."""
KEEPERS_LIMIT = 10_000
"""Questions of which it is remembered who keeps them; the oldest make room."""
BUSY_NS = 100 * MILLISECOND_NS
NAME_LIMIT, ID_LIMIT = 128, 64

Command = ListQuestions | AnswerQuestion | SendToTask


class _Wish:
    """What somebody here wants, and who has not answered yet."""

    __slots__ = (
        "again_at", "command", "due", "found", "gifts", "gifts_due", "left", "message", "refused",
        "silent", "size", "taken", "waiting",
    )  # fmt: skip

    def __init__(self, command: Command, message: msgspec.Struct, voices: list[Voice]) -> None:
        self.command = command
        self.message = message
        """What all members are asked."""
        self.waiting = dict.fromkeys(voices)
        self.silent: dict[Voice, None] = {}
        """Those that did not answer in time."""
        self.again_at = 0
        self.due = self.gifts_due = NEVER
        """Until when members may answer, and custodians say that they have it."""
        self.found: dict[str, QuestionView] = {}
        self.left = self.size = 0
        self.gifts: dict[bytes, AnswerGiven | MessageGiven] = {}
        """What custodians were brought, and did not say yet that they have."""
        self.refused: GivenTaken | None = None
        self.taken: GivenTaken | None = None
        """What one of them said that has it."""


class Reaching:
    """Lists, answers and messages of whoever uses this peer."""

    def __init__(
        self,
        keyring: Keyring,
        parameters: TaskParameters,
        catalogue: Catalogue,
        outbox: NamingOutbox,
    ) -> None:
        self._keyring = keyring
        self._parameters = parameters
        self._catalogue = catalogue
        self._outbox = outbox
        self._wishes: dict[int, _Wish] = {}
        self._counter = 0
        self._keepers: dict[str, bytes] = {}
        """Who had the questions that were listed here."""

    # From clients.

    def want(self, command: Command, now: Now) -> None:
        """Asks all members: for their questions, or who keeps what a command is about.

        Raises:
            Refused: TooLarge, or Busy.
        """
        if len(self._wishes) >= LOOKUPS_LIMIT:
            raise Refused("Busy", f"{LOOKUPS_LIMIT} questions wait for other peers", BUSY_NS)
        number = self._counter + 1
        message = _first_message(number, command)
        self._counter = number
        wish = self._wishes[number] = _Wish(command, message, self._catalogue.voices())
        wish.due = now.monotonic_ns + self._parameters.lookup_ns
        self._send(wish, now.monotonic_ns)

    def _send(self, wish: _Wish, now: int) -> None:
        wish.again_at = now + AGAIN_NS
        for name in dict.fromkeys(name for name, _ in wish.waiting):
            self._outbox.send(name, wish.message)
        for peer, gift in wish.gifts.items():
            self._outbox.send(peer, gift)

    # From members.

    def found(self, link: bytes, message: QuestionsFound) -> None:
        """A member tells its questions."""
        wish = self._asked(link, message.request, QuestionsWanted)
        if wish is None:
            return
        wish.left += message.left
        wanted = _name(wish.command)
        for view in message.questions:
            question = view.id
            if wanted and question != wanted:
                self._outbox.blame(link, "a question that was not asked for")
                continue
            self._remember(question, link)
            if question in wish.found:
                continue
            wish.size += len(encode(view))
            if wish.size > FOUND_BYTES:
                wish.left += 1
            else:
                wish.found[question] = view
        if not wish.waiting or (wish.found and wanted):
            self._tell_found(message.request)

    def _remember(self, question: str, keeper: bytes) -> None:
        self._keepers.pop(question, None)
        self._keepers[question] = keeper
        if len(self._keepers) > KEEPERS_LIMIT:
            del self._keepers[next(iter(self._keepers))]

    def _tell_found(self, number: int) -> None:
        wish = self._wishes.pop(number)
        assert isinstance(wish.command, ListQuestions), "questions were asked for"
        found = list(wish.found.values())
        found.sort(key=lambda view: (view.asked_wall_ns, view.task, view.place))
        told = tuple(found[: min(wish.command.limit, QUESTIONS_LIMIT)])
        left = wish.left + len(found) - len(told)
        silent = () if wish.command.question and told else _peers(wish.waiting)
        self._outbox.emit(QuestionsListed(wish.command.request, told, left, silent))

    def member_up(self, peer: bytes) -> None:
        """A custodian has come, or is back: it is asked what all others are asked just now."""
        voices = [voice for voice in self._catalogue.voices() if voice[0] == peer]
        for wish in self._wishes.values():
            if wish.due < NEVER:
                wish.waiting.update(dict.fromkeys(voices))
                self._outbox.send(peer, wish.message)

    def keeper_found(self, link: bytes, message: KeeperFound, now: Now) -> None:
        """A member keeps what somebody here has something for, or does not."""
        wish = self._asked(link, message.request, KeeperWanted)
        if wish is None:
            return
        if message.task:
            gift = wish.gifts[link] = self._gift(message.request, wish.command, message, now)
            patience = GIVE_NS if wish.taken is None else self._parameters.lookup_ns
            wish.gifts_due = now.monotonic_ns + patience
            self._outbox.send(link, gift)
        self._end_given(message.request)

    def _gift(
        self, number: int, command: Command, found: KeeperFound, now: Now
    ) -> AnswerGiven | MessageGiven:
        """What a custodian that was found is brought."""
        if isinstance(command, SendToTask):
            return MessageGiven(
                number, command.task, command.message_id, command.name, command.value
            )
        assert isinstance(command, AnswerQuestion), "no custodian is looked for to list questions"
        digest = hashlib.sha256(command.value).digest()
        wall_ms = now.wall_ns // MILLISECOND_NS
        said = encode(
            Answered(
                command.question, found.task, found.place, digest, command.user, wall_ms,
                command.key,
            )
        )  # fmt: skip
        signature = self._keyring.sign(ANSWERED, said)
        return AnswerGiven(number, command.value, said, signature, command.credential)

    def taken(self, link: bytes, message: GivenTaken, now: int) -> None:
        """A custodian has it, or refuses it."""
        wish = self._wishes.get(message.request)
        if wish is None or wish.gifts.pop(link, None) is None:
            return
        if message.refusal:
            wish.refused = message
        elif wish.taken is None:
            wish.taken = message
            # Others may keep it, too: else they would take another answer before this one comes.
            wish.gifts_due = min(wish.gifts_due, now + self._parameters.lookup_ns)
        self._end_given(message.request)

    def _asked(self, link: bytes, number: int, kind: type) -> _Wish | None:
        """The wish that a member answers for the first time; None where there is none."""
        wish, voice = self._wishes.get(number), (link, self._outbox.speaker(link))
        if wish is None or voice not in wish.waiting or not isinstance(wish.message, kind):
            return None
        del wish.waiting[voice]
        return wish

    # Time.

    def wake(self, now: int) -> None:
        """Asks again, and gives up what takes too long."""
        for number, wish in tuple(self._wishes.items()):
            if min(wish.due, wish.gifts_due) <= now:
                self._give_up(number, now)
            elif wish.again_at <= now:
                self._send(wish, now)

    def deadline(self) -> int:
        """When `wake` is wanted."""
        if not self._wishes:
            return NEVER
        return min(min(wish.due, wish.gifts_due, wish.again_at) for wish in self._wishes.values())

    def _give_up(self, number: int, now: int) -> None:
        """Time is up for those that did not answer."""
        wish = self._wishes[number]
        if isinstance(wish.command, ListQuestions):
            self._tell_found(number)
            return
        if wish.due <= now:
            wish.silent, wish.waiting, wish.due = wish.waiting, {}, NEVER
        self._end_given(number, is_over=wish.gifts_due <= now)

    def _end_given(self, number: int, is_over: bool = False) -> None:
        """Tells whether something was taken, once nobody is left who may take it."""
        wish = self._wishes[number]
        if not is_over and (wish.waiting or wish.gifts):
            return
        del self._wishes[number]
        request, said = wish.command.request, wish.taken or wish.refused
        if said is None:
            answer = GivenAnswered(request, *self._why_not(wish))
        else:
            answer = GivenAnswered(request, said.refusal, said.message, said.by)
        self._outbox.emit(answer)

    def _why_not(self, wish: _Wish) -> tuple[str, str]:
        """Why something could not be brought to its custodian: the kind, and what to say."""
        name = _name(wish.command)
        what = "task" if isinstance(wish.command, SendToTask) else "question"
        silent = ", ".join(map(self._catalogue.name_of, wish.gifts or _peers(wish.silent)))
        if wish.gifts:
            text = f"{silent} keeps the {what} {name}, and does not say that it has this: try again"
            return "Unreachable", f"{text}, for what comes twice counts once"
        keeper = self._keepers.get(name)
        if keeper is not None and not self._catalogue.is_here(keeper):
            where = self._catalogue.name_of(keeper)
            return "Unreachable", f"{where} keeps the {what} {name}, and cannot be reached now"
        if silent:
            text = f"no peer that answers knows a {what} {name!r}, and {silent} did not answer"
            return "Unreachable", text
        away = ", ".join(self._catalogue.away())
        hint = f"; {away} cannot be reached now, and may know it" if away else ""
        return f"Unknown{what.title()}", f"no peer knows a {what} {name!r}{hint}"


def _peers(voices: Iterable[Voice]) -> tuple[bytes, ...]:
    return tuple(dict.fromkeys([peer for _, peer in voices]))


def _first_message(number: int, command: Command) -> QuestionsWanted | KeeperWanted:
    """What all members are asked for a command.

    Raises:
        Refused: it is too large to be brought anywhere.
    """
    if len(_name(command)) > ID_LIMIT:
        raise Refused("TooLarge", f"an id has at most {ID_LIMIT} characters")
    if isinstance(command, ListQuestions):
        limit = max(1, min(command.limit, QUESTIONS_LIMIT))
        return QuestionsWanted(number, command.question, limit)
    if len(command.value) > ANSWER_LIMIT:
        text = f"{len(command.value)} bytes are over {ANSWER_LIMIT}: put them into a blob"
        raise Refused("TooLarge", text)
    if isinstance(command, AnswerQuestion):
        if len(command.user) > NAME_LIMIT or len(command.key) > NAME_LIMIT:
            raise Refused("TooLarge", f"a name has at most {NAME_LIMIT} characters")
        return KeeperWanted(number, command.question, "")
    if len(command.name) > NAME_LIMIT or not 0 < len(command.message_id) <= ID_LIMIT:
        text = f"a message's name has at most {NAME_LIMIT} characters, and its id {ID_LIMIT}"
        raise Refused("TooLarge", text)
    return KeeperWanted(number, "", command.task)


def _name(command: Command) -> str:
    """What a command is about: a question's or a task's id; "" for all questions."""
    return command.task if isinstance(command, SendToTask) else command.question
