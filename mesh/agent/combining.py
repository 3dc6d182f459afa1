"""What `Context.tally` and `Context.combine` take and return.

`context/tallying.py` has the strategies, and `context/counting.py` the rules of counting.
"""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Literal

import msgspec
from msgspec import UNSET, UnsetType

from mesh.agent.jobs import authors
from mesh.local.deciding import NO_WINNER
from mesh.local.errors import Refused
from mesh.local.escalating import Escalate
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.options import SkillLike

ALL = "all"
NO_MAJORITY = "the objects differ, and not more than half of the answers agree on one"
DecidedBy = Literal["vote", "judge", "agreement", "person", "median", "items"]


class Answer(msgspec.Struct, frozen=True, omit_defaults=True, weakref=True):
    """One candidate answer for `Context.tally`, with its author, confidence and reason.

    Attributes:
        value: The answer itself. ``Answer(None)`` is an answer, whereas a bare None abstains.
        by: The name of the agent, model or peer that gave the answer.
        confidence: How sure the author is of the answer, from 0 to 1. A greater number gives a
            warning. It is an error if it is weighed against a fraction, which it would outvote.
        reason: The author's explanation. It is shown to judges, to people, and to the other agents
            in a deliberation.
    """

    value: Any
    by: str = ""
    confidence: float = 1.0
    reason: str = ""
    __mesh_added_fields__: ClassVar = ("__weakref__",)

    @property
    def task(self) -> str:
        """The id of the task that gave it to `Context.consult` or `Context.consult_all`, or "".

        It is not stored or sent with the answer. Keep it in order to score the answer later.
        """
        return authors.source_of(self).task


class Best(msgspec.Struct, frozen=True):
    """Combines answers by letting a judge skill pick the best one.

    Attributes:
        judge: The skill that picks. Its inputs are `answers`, a list with the fields of each
            `Answer`, and `question`. It returns the zero-based index of the best answer.
        question: The question that was answered, which is passed to the judge.
        shuffle: Whether the judge gets the answers in a random order and without their authors, so
            that neither sways it. A replay draws the same order.
    """

    judge: SkillLike
    question: Any = None
    # It is left out unless it is given, so a step that takes a `Best` keeps its fingerprint.
    shuffle: bool | UnsetType = UNSET
    __mesh_added_fields__: ClassVar = ("shuffle",)


class Vote(msgspec.Struct, frozen=True):
    """Combines answers by taking the one with the most votes.

    There is no winner if the vote is tied, or if more members abstain than have given the answer.
    Missing members of `Context.consult_all` count with the abstainers.
    Without `on`, an object wins only if more than half of the answers equal it.

    A vote counts opinions, and not copies. It is refused as ``SameOpinion`` if two of its answers
    are one cached result, or if one agent has won both against rivals for equal calls. Use
    `Context.consult_all` to get an answer from each agent.

    Attributes:
        weigh: How votes are weighted. By default they count equally. ``confidence`` uses each
            answer's confidence, and ``record`` uses how often its author's answers have won before.
            ``feedback`` uses the scores that `Context.feedback` has given the author, which is a
            skill whose agents bid or are several, or one of those agents. Both start at a half.
            Under a restricted worker token, an author must be a skill that the token may call.
        of: The name under which ``record`` stores its counts, below ``records/`` on the blackboard.
        on: The top-level field by which answers that are objects are compared. Its value is the
            choice, and the tally keeps the whole answers. An answer without it is a missing member,
            and one in which it is None abstains.
        take: By default, the answer with the most votes is taken. ``median`` takes the middle one
            of numbers, and the lower of two. ``items`` takes each item that more than half of the
            answers have in their lists or sets, and has no winner if exactly half have one.
    """

    weigh: str = ""
    of: str = "answers"
    on: str | None = None
    take: Literal["", "median", "items"] = ""
    __mesh_added_fields__: ClassVar = ("on", "take")


class Deliberate(msgspec.Struct, frozen=True, kw_only=True):
    """Combines answers by letting agents answer in rounds until they agree.

    In each round, every agent sees the previous answers and the reasons for them. An agent that
    fails after its retries drops out. The others go on, but they cannot reach an agreement without
    it: a person decides if the debate escalates, and otherwise its judge or a vote, with a warning.
    The task's result is then marked incomplete.
    An agent that returns None abstains in that round, and is asked again in the next. The
    others have not agreed as long as the abstainers outnumber them.

    Attributes:
        agents: The skills that answer. Each gets the inputs `question` and `answers`, and returns
            an `Answer`, a `Result` or a plain value.
        judge: A skill that gets the same inputs. It returns None while the agents disagree, and the
            agreed answer once they agree. Without a judge, all answers must be the same.
        person: Whether to ask people after each round, and take the answer that they choose. It is
            ignored if there is a judge.
        rounds: The maximum number of rounds. After the last one, a vote that is weighted by
            confidence decides, with a warning.
        question: The question to answer.
        who: The role that is required of the people who are asked.
        escalate: If True, people decide instead of the closing vote, so they are asked only if an
            agent has dropped out, or if the agents still disagree, or mostly abstain, after the
            last round. An `Escalate` can also ask if they agree with too little confidence, or if
            a judge has overruled one of them.
        min_answers: The number of agents that must be left. With fewer, the error of an agent that
            has just failed is raised.
    """

    agents: Sequence[SkillLike]
    judge: SkillLike | None = None
    person: bool = False
    rounds: int = 3
    question: Any = None
    who: str = ""
    escalate: bool | Escalate = False
    min_answers: int = 1


How = str | Best | Vote | Deliberate


class Count(msgspec.Struct, frozen=True, kw_only=True):
    """The votes for one answer in a `Tally`.

    Attributes:
        answer: The answer, as most of its voters spelled it.
        votes: The number of members that gave it.
        weight: The sum of their weights, which is `votes` if the vote is not weighted.
        by: The names of those members.
    """

    answer: Any
    votes: int
    weight: float
    by: list[str]


class Tally(msgspec.Struct, frozen=True, kw_only=True):
    """The result of `Context.tally`: the answer that was chosen, and how it won.

    A member is named by its author, or else by its index in the list, as in ``member 0``. After a
    debate, the votes and abstentions are those of its last round.

    Attributes:
        decided_by: ``vote``, ``judge``, ``agreement`` of all debaters that answered, or ``person``.
            A debate that ends without an agreement has ``vote``. A `Vote` with `take` has
            ``median`` or ``items``.
        margin: The weight by which `leading` is ahead of the runner-up. It is negative if a judge
            or a person has overruled the majority, and may be for a median. In a vote on items it
            is the lead in the closest decision.
        is_tie: Whether several answers have the greatest weight in a vote, so that none has won.
        counts: The `Count` of each different answer or item, the heaviest first.
        votes: The answers that were counted, with their authors.
        dissent: The votes for other answers than `leading`.
        abstentions: The members that returned a bare None.
        missing: The members that failed, including the debaters that dropped out.
        rounds: The number of rounds of a debate, or 0.
    """

    _choice: Any = msgspec.field(name="choice")
    decided_by: DecidedBy
    margin: float
    is_tie: bool
    counts: list[Count]
    votes: list[Answer]
    dissent: list[Answer]
    abstentions: list[str]
    missing: list[str]
    rounds: int
    _leading: Any = msgspec.field(default=UNSET, name="leading")
    # How many of the missing members were asked by `consult_all`, if any were.
    _absent: int | UnsetType = msgspec.field(default=UNSET, name="absent")
    __mesh_added_fields__: ClassVar = ("_leading", "_absent")

    def __repr__(self) -> str:
        fields = zip(self.__struct_encode_fields__, msgspec.structs.astuple(self), strict=True)
        return f"Tally({', '.join(f'{name}={it!r}' for name, it in fields if it is not UNSET)})"

    def __bool__(self) -> bool:
        """Raises `TypeError`, because ``if tally:`` would be true whatever the answer."""
        if self._leading is UNSET:  # Its run is from before `Rule.WINNERS`.
            return True
        raise TypeError("a tally is neither true nor false: test its `choice`")

    @property
    def choice(self) -> Any:
        """The answer that has won, which `Context.combine` returns.

        Reading it raises `Refused` with the kind ``NoWinner`` if a vote is tied, if its
        abstainers outnumber its winner, or if an object lacks a majority. In JSON it is then null.
        Missing members of `Context.consult_all` count with the abstainers.
        """
        if lack := lack_of_winner(self):
            ask = "pass escalate=True to ask a person" if self.rounds else "ask more members"
            if self.decided_by == "items" and lack == NO_MAJORITY:
                ask = "let the members list names or ids"
            elif self._absent and not self.is_tie and lack != NO_MAJORITY:
                ask = "see in `mesh why` what became of them and ask again"
            elif not self.rounds and isinstance(made_plain(self.leading), Mapping):
                ask = "compare only one field, as in Vote(on='verdict')"
            is_silent = bool(self.abstentions) and not self.is_tie and lack != NO_MAJORITY
            raise Refused(
                NO_WINNER,
                f"{lack}, so there is no choice: {ask}, or read `leading` in the result of "
                "ctx.tally for the answer that is ahead"
                + ". If None is an answer, return Answer(None)"
                * is_silent,
            )
        return self._choice

    @property
    def leading(self) -> Any:
        """The choice, or else the answer that is ahead. In a tie, that is the earliest one."""
        return self._choice if self._leading is UNSET else self._leading

    @property
    def is_unanimous(self) -> bool:
        """Whether every member gave the choice, so that none dissented, abstained or failed."""
        return not (self.dissent or self.abstentions or self.missing)


def lack_of_winner(tally: Tally) -> str:
    """Returns why a tally has no winner, or "" if it has one. The text quotes no answer."""
    # A tally without `leading` belongs to a run from before `Rule.WINNERS`.
    if tally._leading is UNSET or tally.decided_by in ("judge", "person"):  # noqa: SLF001
        return ""
    if tally.is_tie:
        return "the vote is tied"
    votes, silent = tally.counts[0].votes if tally.counts else 0, len(tally.abstentions)
    if tally.decided_by in ("median", "items"):
        votes = len(tally.votes)
    if (absent := tally._absent or 0) and absent + silent > votes:  # noqa: SLF001
        who = "the missing members" + " and the abstainers" * bool(silent)
        return f"{who} outnumber the winner by {absent + silent} to {votes}"
    if silent > votes:
        return f"the abstainers, who returned None, outnumber the winner by {silent} to {votes}"
    return NO_MAJORITY if tally._choice is None and tally.leading is not None else ""  # noqa: SLF001
