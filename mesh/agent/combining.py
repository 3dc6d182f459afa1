"""What `Context.tally` and `Context.combine` take and return.

`context/tallying.py` has the strategies, and `context/counting.py` the rules of counting.
"""

from collections.abc import Sequence
from typing import Any, ClassVar, Literal

import msgspec
from msgspec import UNSET, UnsetType

from mesh.local.escalating import Escalate
from mesh.local.options import SkillLike

ALL = "all"
DecidedBy = Literal["vote", "judge", "agreement", "person"]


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

    A tie goes to the earliest answer, with a warning.

    Attributes:
        weigh: How votes are weighted. By default they count equally. ``confidence`` uses each
            answer's confidence, and ``record`` uses how often its author's answers have won before.
            ``feedback`` uses the scores that `Context.feedback` has given the author, which is a
            skill that is placed by bids, or an agent that bids. Both start at a half. Under a
            restricted worker token, an author must be a skill that the token may call.
        of: The name under which ``record`` stores its counts, below ``records/`` on the blackboard.
    """

    weigh: str = ""
    of: str = "answers"


class Deliberate(msgspec.Struct, frozen=True, kw_only=True):
    """Combines answers by letting agents answer in rounds until they agree.

    In each round, every agent sees the previous answers and the reasons for them. An agent that
    fails after its retries drops out. The others go on, and the task's result is marked incomplete.
    An agent that returns None abstains in that round, and is asked again in the next.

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
        escalate: If True, people decide instead of the closing vote, so they are asked only if the
            agents still disagree after the last round. An `Escalate` can also ask them if the
            agents agree with too little confidence, or if a judge has overruled one of them.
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
        choice: The chosen answer, which `Context.combine` returns.
        decided_by: ``vote``, ``judge``, ``agreement`` of all debaters that answered, or ``person``.
            A debate that ends without an agreement has ``vote``.
        margin: The weight by which the choice leads the runner-up. It is negative if a judge or a
            person has overruled the majority.
        is_tie: Whether the choice has won a vote only because it was the earliest answer.
        counts: The `Count` of each different answer, the heaviest first.
        votes: The answers that were counted, with their authors.
        dissent: The votes for other answers than the choice.
        abstentions: The members that returned a bare None.
        missing: The members that failed, including the debaters that dropped out.
        rounds: The number of rounds of a debate, or 0.
    """

    choice: Any
    decided_by: DecidedBy
    margin: float
    is_tie: bool
    counts: list[Count]
    votes: list[Answer]
    dissent: list[Answer]
    abstentions: list[str]
    missing: list[str]
    rounds: int

    @property
    def is_unanimous(self) -> bool:
        """Whether every member gave the choice, so that none dissented, abstained or failed."""
        return not (self.dissent or self.abstentions or self.missing)
