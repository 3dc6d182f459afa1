"""Strategies that combine several answers into one: `ctx.combine(answers, how=…)`.

A judge can pick the best answer, all answers can be returned in order, or a vote or a deliberation
can decide. The strategies use only skill calls, questions to people and the blackboard. A workflow
therefore records each round, and a replay does not pay for a judge again.
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from mesh.agent.outcome import Result
from mesh.local.ipc.value_encoding import SHOWN as SHOWN_STYLE
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.options import SkillLike, skill_named
from mesh.local.values.conversion import GIVEN
from mesh.local.values.plain import Style

if TYPE_CHECKING:
    from mesh.agent.context.context import Context

ALL = "all"
CONFIDENCE, RECORD = "confidence", "record"
WEIGHTS = ("", CONFIDENCE, RECORD)
ROUNDS_LIMIT = 100
"""The maximum number of rounds in one deliberation."""
GO_ON = "go on"
"""The option with which a person asks for another round of deliberation."""
SHOWN = 60
"""The number of characters of each answer that are shown in a person's list of options."""


class Answer(msgspec.Struct, frozen=True, omit_defaults=True):
    """One candidate answer for `Context.combine`, with its author, confidence and reason.

    Attributes:
        value: The answer itself.
        by: The name of the agent, model or peer that gave the answer.
        confidence: How sure the author is of the answer, from 0 to 1.
        reason: The author's explanation. It is shown to judges, to people, and to the other agents
            in a deliberation.
    """

    value: Any
    by: str = ""
    confidence: float = 1.0
    reason: str = ""


class Best(msgspec.Struct, frozen=True):
    """Combines answers by letting a judge skill pick the best one.

    Attributes:
        judge: The skill that picks. Its inputs are `answers`, a list with the fields of each
            `Answer`, and `question`. It returns the zero-based index of the best answer.
        question: The question that was answered, which is passed to the judge.
    """

    judge: SkillLike
    question: Any = None


class Vote(msgspec.Struct, frozen=True):
    """Combines answers by taking the one with the most votes. A tie goes to the earliest answer.

    Attributes:
        weigh: How votes are weighted. By default they count equally. ``confidence`` uses each
            answer's confidence, and ``record`` uses how often its author's answers have won before.
        of: The name under which those track records are stored on the blackboard.
    """

    weigh: str = ""
    of: str = "answers"


class Deliberate(msgspec.Struct, frozen=True, kw_only=True):
    """Combines answers by letting agents answer in rounds until they agree.

    In each round, every agent sees the previous answers and the reasons for them.

    Attributes:
        agents: The skills that answer. Each gets the inputs `question` and `answers`, and returns
            an `Answer`, a `Result` or a plain value.
        judge: A skill that gets the same inputs. It returns None while the agents disagree, and the
            agreed answer once they agree. Without a judge, all answers must be the same.
        person: Whether to ask people after each round, and take the answer that they choose. It is
            ignored if there is a judge.
        rounds: The maximum number of rounds. After the last one, a vote that is weighted by
            confidence decides.
        question: The question to answer.
        who: The role that is required of the people who are asked.
    """

    agents: Sequence[SkillLike]
    judge: SkillLike | None = None
    person: bool = False
    rounds: int = 3
    question: Any = None
    who: str = ""


How = str | Best | Vote | Deliberate


async def combine(ctx: "Context", answers: Iterable[Any], how: How) -> Any:
    """Combines several answers into one. This implements `Context.combine`.

    Raises:
        TypeError, ValueError: `how` is invalid, there is no answer, or the judge did not return the
            index of an answer.
    """
    given = [_answer(each) for each in answers if each is not None]
    match how:
        case str() if how == ALL:
            return [each.value for each in given]
        case Best():
            return await _best(ctx, _some(given), how)
        case Vote():
            return await _vote(ctx, _some(given), how)
        case Deliberate():
            return await _deliberate(ctx, given, how)
    raise TypeError(f"how= takes {ALL!r}, Best, Vote or Deliberate, not {how!r}")


def _answer(given: Any, by: str = "") -> Answer:
    """What was answered: an `Answer`, an object with its keys, a `Result`, or a plain value."""
    if isinstance(given, Result):
        return Answer(given.value, by, 1.0 if given.confidence is None else given.confidence)
    if isinstance(given, Mapping) and "value" in given and set(given) <= set(_KEYS):
        given = msgspec.convert(given, Answer)
    if isinstance(given, Answer):
        return msgspec.structs.replace(given, by=given.by or by)
    return Answer(given, by)


_KEYS = Answer.__struct_fields__


def _some(answers: list[Answer]) -> list[Answer]:
    if not answers:
        raise ValueError("there is no answer to combine")
    return answers


def _told(answers: Iterable[Answer], style: Style = GIVEN) -> list[dict[str, Any]]:
    """Answers as skills and people are given them."""
    return [{name: made_plain(getattr(each, name), style) for name in _KEYS} for each in answers]


async def _best(ctx: "Context", answers: list[Answer], how: Best) -> Any:
    place = await ctx.call(
        how.judge, question=made_plain(how.question, GIVEN), answers=_told(answers)
    )
    if type(place) is not int or not 0 <= place < len(answers):
        name, _ = skill_named(how.judge)
        raise ValueError(
            f"the judge {name} must return the index of the best of {len(answers)} answers, but "
            f"it returned {place!r}"
        )
    return answers[place].value


async def _vote(ctx: "Context", answers: list[Answer], how: Vote) -> Any:
    if how.weigh not in WEIGHTS:
        raise ValueError(f"weigh= must be {CONFIDENCE} or {RECORD}, not {how.weigh!r}")
    weights = [each.confidence if how.weigh == CONFIDENCE else 1.0 for each in answers]
    if how.weigh == RECORD:
        weights = [await _worth(ctx, how.of, each.by) for each in answers]
    won = _winner(answers, weights)
    if how.weigh == RECORD:
        for each in answers:
            await _note(ctx, how.of, each.by, same(each.value) == same(won))
    return won


def _winner(answers: Sequence[Answer], weights: Sequence[float]) -> Any:
    sums: dict[str, float] = {}
    values: dict[str, Any] = {}
    for each, weight in zip(answers, weights, strict=True):
        text = same(each.value)
        sums[text] = sums.get(text, 0.0) + weight
        values.setdefault(text, each.value)
    return values[max(sums, key=sums.__getitem__)]


def same(value: Any) -> str:
    """Returns the key by which answers are compared. Text ignores case and extra whitespace."""
    plain = made_plain(value)
    if isinstance(plain, str):
        return f"text {' '.join(plain.casefold().split())}"
    return json.dumps(plain, sort_keys=True, default=str)


def _key(of: str, by: str) -> str:
    return f"records/{of}/{by or 'nobody'}"


async def _worth(ctx: "Context", of: str, by: str) -> float:
    """The share of times that somebody's answer had won; a half before the first."""
    won = int(await ctx.board.get(f"{_key(of, by)}/won", 0))
    lost = int(await ctx.board.get(f"{_key(of, by)}/lost", 0))
    return (won + 1) / (won + lost + 2)


async def _note(ctx: "Context", of: str, by: str, has_won: bool) -> None:
    await ctx.board.increment(f"{_key(of, by)}/{'won' if has_won else 'lost'}")


async def _deliberate(ctx: "Context", answers: list[Answer], how: Deliberate) -> Any:
    if not how.agents or not 1 <= how.rounds <= ROUNDS_LIMIT:
        raise ValueError(f"a deliberation needs at least one agent, and 1 to {ROUNDS_LIMIT} rounds")
    question = made_plain(how.question, GIVEN)
    names = [skill_named(agent)[0] for agent in how.agents]
    for _ in range(how.rounds):
        told = _told(answers)
        said = await ctx.gather(
            *(ctx.call(agent, question=question, answers=told) for agent in how.agents)
        )
        answers = [_answer(each, name) for each, name in zip(said, names, strict=True)]
        if how.judge is not None:
            agreed = await ctx.call(how.judge, question=question, answers=_told(answers))
            if agreed is not None:
                return agreed
        elif how.person:
            chosen = await _chosen(ctx, answers, how)
            if chosen is not None:
                return chosen.value
        elif len({same(each.value) for each in answers}) == 1:
            return answers[0].value
    return _winner(answers, [each.confidence for each in answers])


async def _chosen(ctx: "Context", answers: list[Answer], how: Deliberate) -> Answer | None:
    """The answer that a person takes; None where they want another round."""
    texts = [each.value if isinstance(each.value, str) else same(each.value) for each in answers]
    options = [
        f"{number}: {each.by}: {text[:SHOWN]}"
        for number, (each, text) in enumerate(zip(answers, texts, strict=True), 1)
    ]
    about = {"question": made_plain(how.question), "answers": _told(answers, SHOWN_STYLE)}
    text = f"Which answer counts? {GO_ON!r} has them deliberate on."
    taken = await ctx.ask(text, options=[*options, GO_ON], about=about, who=how.who)
    return None if taken == GO_ON else answers[options.index(taken)]
