"""Strategies that combine several answers into one: `ctx.combine(answers, how=…)`.

A judge can pick the best answer, all answers can be returned in order, or a vote or a deliberation
can decide. The strategies use only skill calls, questions to people and the blackboard. A workflow
therefore records each round, and a replay does not pay for a judge again.
"""

import json
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from mesh.agent.jobs import confidence
from mesh.agent.outcome import Partial, Result
from mesh.local.api.async_board import AsyncBoard
from mesh.local.errors import Refused, TaskFailed
from mesh.local.escalating import Escalate, escalation_of
from mesh.local.ipc.value_encoding import SHOWN as SHOWN_STYLE
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.options import SkillLike, skill_named
from mesh.local.values.conversion import GIVEN
from mesh.local.values.plain import Style

ALL = "all"
CONFIDENCE, RECORD = "confidence", "record"
WEIGHTS = ("", CONFIDENCE, RECORD)
ROUNDS_LIMIT = 100
"""The maximum number of rounds in one deliberation."""
GO_ON = "go on"
"""The option with which a person asks for another round of deliberation."""
OTHER = "another answer"
"""The option with which a person rejects all answers of an escalated deliberation."""
SHOWN = 60
"""The number of characters of each answer that are shown in a person's list of options."""
UNTRACED = (
    "ctx.combine cannot tell which calls these answers came from, so their confidence may be "
    "missing or wrong: get them with ctx.consult, or pass the list from ctx.gather or ctx.map"
)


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

    In each round, every agent sees the previous answers and the reasons for them. An agent that
    fails after its retries drops out. The others go on, and the task's result is marked incomplete.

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


class Caller(Protocol):
    """What the strategies need of a `Context`."""

    missing: list[str]

    @property
    def board(self) -> AsyncBoard:
        """The blackboard."""

    @property
    def _sees_confidence(self) -> bool:
        """Whether a replay of this run would see the confidence of its calls too."""

    @property
    def _has_rated_calls(self) -> bool:
        """Whether any call of this attempt has stated a confidence."""

    async def call(self, skill: Any, /, **inputs: Any) -> Any:
        """Calls a skill, and returns its result."""

    async def gather(self, *awaitables: Awaitable[Any]) -> Partial:
        """Awaits several calls concurrently."""

    async def ask(
        self, text: str, *, options: Iterable[str] = (), type: Any = None, about: Any = None,
        who: str = "", timeout: Any = None,  # noqa: ASYNC109
    ) -> Any:  # fmt: skip
        """Asks people a question, and returns the answer."""

    def log(self, text: str, level: str) -> None:
        """Writes a log line."""

    def _joined_error(self, errors: Sequence[Exception]) -> Exception:
        """Returns the first error, for which a redrive then repeats all these calls."""


async def combine(ctx: Caller, answers: Iterable[Any], how: How) -> Any:
    """Combines several answers into one. This implements `Context.combine`.

    Raises:
        TypeError, ValueError: `how` is invalid, there is no answer, or the judge did not return the
            index of an answer.
    """
    rated, is_guess = confidence.restored(answers)
    is_weighed = how.weigh == CONFIDENCE if isinstance(how, Vote) else how != ALL
    if is_weighed and (is_guess or (ctx._has_rated_calls and _are_bare(rated))):  # noqa: SLF001
        ctx.log(UNTRACED, "warning")
    given = [_answer(each, stated=stated) for each, stated in rated if each is not None]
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


def _are_bare(rated: list[tuple[Any, float | None]]) -> bool:
    """Whether there are answers, and all are plain values without a confidence."""
    return bool(rated) and all(s is None and _answer(each).value is each for each, s in rated)


async def consult(ctx: Caller, skill: SkillLike, inputs: Mapping[str, Any]) -> Answer:
    """Calls a skill for an `Answer`. This implements `Context.consult`."""
    value = await ctx.call(skill, **inputs)
    return _answer(value, skill_named(skill)[0], confidence.of(value))


def require_confidence(ctx: Caller, feature: str) -> None:
    """Refuses a feature that would take every call of an older run for fully confident."""
    if not ctx._sees_confidence:  # noqa: SLF001
        raise Refused(
            "OlderPeer",
            f"{feature} needs the confidence of calls, which this run's history does not record: "
            "run `mesh upgrade finalize`, and start the run again",
        )


def _answer(given: Any, by: str = "", stated: float | None = None) -> Answer:
    """What was answered: an `Answer`, an object with its keys, a `Result`, or a plain value.

    `stated` is the confidence of the `Result` in which a skill returned it.
    """
    if isinstance(given, Result):
        given, stated = Answer(given.value), given.confidence
    elif isinstance(given, Mapping) and "value" in given and set(given) <= set(_KEYS):
        given = msgspec.convert(given, Answer)
    elif not isinstance(given, Answer):
        given = Answer(given)
    sure = given.confidence if stated is None else stated
    answer: Answer = msgspec.structs.replace(given, by=given.by or by, confidence=sure)
    return answer


_KEYS = Answer.__struct_fields__


def _some(answers: list[Answer]) -> list[Answer]:
    if not answers:
        raise ValueError("there is no answer to combine")
    return answers


def _told(answers: Iterable[Answer], style: Style = GIVEN) -> list[dict[str, Any]]:
    """Answers as skills and people are given them."""
    return [{name: made_plain(getattr(each, name), style) for name in _KEYS} for each in answers]


async def _best(ctx: Caller, answers: list[Answer], how: Best) -> Any:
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


async def _vote(ctx: Caller, answers: list[Answer], how: Vote) -> Any:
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


async def _worth(ctx: Caller, of: str, by: str) -> float:
    """The share of times that somebody's answer had won; a half before the first."""
    won = int(await ctx.board.get(f"{_key(of, by)}/won", 0))
    lost = int(await ctx.board.get(f"{_key(of, by)}/lost", 0))
    return (won + 1) / (won + lost + 2)


async def _note(ctx: Caller, of: str, by: str, has_won: bool) -> None:
    await ctx.board.increment(f"{_key(of, by)}/{'won' if has_won else 'lost'}")


async def _deliberate(ctx: Caller, answers: list[Answer], how: Deliberate) -> Any:
    when = _checked(ctx, how)
    question = made_plain(how.question, GIVEN)
    agents = how.agents
    for number in range(1, how.rounds + 1):
        inputs = {"question": question, "answers": _told(answers)}
        agents, answers = await _round(ctx, agents, inputs, number, how.min_answers)
        if how.judge is not None:
            agreed = await ctx.call(how.judge, question=question, answers=_told(answers))
            if agreed is not None:
                sure = confidence.of(agreed)
                doubt = _doubt(agreed, answers, when, sure)
                answers.append(_answer(Result(agreed, sure), skill_named(how.judge)[0]))
                break
        elif how.person:
            chosen = await _chosen(ctx, answers, how)
            if chosen is not None:
                return chosen.value
        elif len({same(each.value) for each in answers}) == 1:
            agreed = answers[0].value
            doubt = _doubt(agreed, answers, when)
            break
    else:
        agreed = _winner(answers, [each.confidence for each in answers])
        doubt = "the agents have not reached an agreement"
    if when is None or not doubt:
        return agreed
    return await _escalated(ctx, answers, how, when, doubt)


def _checked(ctx: Caller, how: Deliberate) -> Escalate | None:
    """Checks a deliberation before anybody is called, and returns when it escalates."""
    if not how.agents or not 1 <= how.rounds <= ROUNDS_LIMIT:
        raise ValueError(f"a deliberation needs at least one agent, and 1 to {ROUNDS_LIMIT} rounds")
    if not 1 <= how.min_answers <= len(how.agents):
        raise ValueError(
            f"min_answers= must be from 1 to the {len(how.agents)} agents, not {how.min_answers}"
        )
    when = escalation_of(how.escalate)
    if when is not None and how.person:
        raise ValueError(
            "person=True asks after every round, and escalate= only on disagreement or doubt: "
            "pass one of them"
        )
    if when is not None and when.below:
        require_confidence(ctx, "Escalate(below=…) in a deliberation")
    return when


async def _round(
    ctx: Caller, agents: Sequence[SkillLike], inputs: dict[str, Any], number: int, needed: int
) -> tuple[list[SkillLike], list[Answer]]:
    """Asks all agents side by side, and returns those that answered, with their answers."""

    async def ask(agent: SkillLike) -> Answer | Exception:
        try:
            return await consult(ctx, agent, inputs)
        except (TaskFailed, msgspec.ValidationError) as error:
            if not ctx._sees_confidence:  # noqa: SLF001
                raise  # An older run may have caught this error, and has to replay as it ran.
            return error

    said = list(zip(agents, await ctx.gather(*map(ask, agents)), strict=True))
    failed = [(agent, each) for agent, each in said if isinstance(each, Exception)]
    left = [(agent, each) for agent, each in said if isinstance(each, Answer)]
    if len(left) < needed:
        raise ctx._joined_error([error for _, error in failed])  # noqa: SLF001
    for agent, error in failed:
        reason = str(error).partition("\n")[0]
        ctx.missing.append(f"the debater {skill_named(agent)[0]} from round {number}: {reason}")
    return [agent for agent, _ in left], [answer for _, answer in left]


def _doubt(
    agreed: Any, answers: list[Answer], when: Escalate | None, of_judge: float | None = None
) -> str:
    """Why people should look at an agreed answer, or "" if it stands."""
    if when is None:
        return ""
    if when.disagreeing and len({same(each.value) for each in answers}) > 1:
        return "the agents disagree"
    if of_judge is not None and of_judge < when.below:
        return f"the judge is only {of_judge:.0%} sure"
    # A judge may put the agreement in its own words.
    backers = [each for each in answers if same(each.value) == same(agreed)] or answers
    sure = round(sum(each.confidence for each in backers) / len(backers), 6)
    return f"the agents are only {sure:.0%} sure" if sure < when.below else ""


def _offered(answers: list[Answer], how: Deliberate) -> tuple[list[str], dict[str, Any]]:
    """The options of a question to people, one for each answer, and what is shown with it."""
    texts = [each.value if isinstance(each.value, str) else same(each.value) for each in answers]
    options = [
        f"{number}: {each.by}: {text[:SHOWN]}"
        for number, (each, text) in enumerate(zip(answers, texts, strict=True), 1)
    ]
    return options, {"question": made_plain(how.question), "answers": _told(answers, SHOWN_STYLE)}


async def _chosen(ctx: Caller, answers: list[Answer], how: Deliberate) -> Answer | None:
    """The answer that a person takes; None where they want another round."""
    options, about = _offered(answers, how)
    text = f"Which answer counts? {GO_ON!r} has them deliberate on."
    taken = await ctx.ask(text, options=[*options, GO_ON], about=about, who=how.who)
    return None if taken == GO_ON else answers[options.index(taken)]


async def _escalated(
    ctx: Caller, answers: list[Answer], how: Deliberate, when: Escalate, why: str
) -> Any:
    """The answer that a person picks, or gives instead."""
    options, about = _offered(answers, how)
    terms: dict[str, Any] = {
        "about": about | {"why": why},
        "who": when.who or how.who,
        "timeout": when.timeout,
    }
    text = when.question or f"Which answer counts? You are asked because {why}."
    taken = await ctx.ask(text, options=[*options, OTHER], **terms)
    if taken != OTHER:
        return answers[options.index(taken)].value
    kinds = {type(each.value) for each in answers if each.value is not None}
    kind: Any = kinds.pop() if len(kinds) == 1 else None
    return await ctx.ask("What is the right answer?", type=kind, **terms)
