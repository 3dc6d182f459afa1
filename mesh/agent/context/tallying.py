"""The strategies that turn several answers into one: `ctx.tally(answers, how)`.

A judge can pick the best answer, or a vote or a debate (`debating.py`) can decide. The strategies
use only skill calls, questions to people and recorded requests. A workflow therefore records each
round, and a replay does not pay for a judge again.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from msgspec import UNSET
from msgspec.structs import replace

from mesh.agent.combining import ALL, Answer, Best, Deliberate, How, Tally, Vote, lack_of_winner
from mesh.agent.context.consulting import Caller
from mesh.agent.context.counting import (
    Member,
    Poll,
    abstains,
    answer_of,
    field_of,
    name_of,
    named,
    told,
)
from mesh.agent.context.debating import Debate
from mesh.agent.context.voting import ITEMS, MEDIAN, counted
from mesh.agent.failures.error_text import text_of
from mesh.agent.jobs import authors, confidence
from mesh.definitions.replay_rules import Rule
from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.options import skill_named
from mesh.local.requests.feedback import scores_asked
from mesh.local.values.conversion import GIVEN

CONFIDENCE, RECORD, FEEDBACK = "confidence", "record", "feedback"
WEIGHTS = ("", CONFIDENCE, RECORD, FEEDBACK)
SAME_OPINION = "SameOpinion"
UNTRACED = (
    "ctx.combine cannot tell which calls these answers came from, so their confidence may be "
    "missing or wrong: get them with ctx.consult, or pass the list from ctx.gather or ctx.map"
)


async def combine(ctx: Caller, answers: Iterable[Any], how: How) -> Any:
    """Returns the choice of a tally, or all values. This implements `Context.combine`."""
    if isinstance(how, str) and how == ALL:
        return [answer_of(each).value for each in _listed(answers) if each is not None]
    return (await tally(ctx, answers, how)).choice


async def tally(ctx: Caller, answers: Iterable[Any], how: How) -> Tally:
    """Chooses one of several answers, and counts them. This implements `Context.tally`."""
    if not isinstance(how, Best | Vote | Deliberate):
        raise TypeError(
            f"how= takes Best, Vote or Deliberate, and ctx.combine also takes {ALL!r}, not {how!r}"
        )
    if isinstance(how, Vote):
        _check(how)
    poll = _poll(ctx, _listed(answers), how)
    if isinstance(how, Deliberate):
        return await Debate(ctx, how, poll).hold()
    if not poll.answers:
        raise ValueError("there is no answer to combine")
    found = await (_best(ctx, poll, how) if isinstance(how, Best) else _vote(ctx, poll, how))
    for warning in poll.warnings:
        ctx._warn(warning)  # noqa: SLF001
    return found


def _listed(answers: Iterable[Any]) -> Iterable[Any]:
    """Returns the answers in a dict such as that of `consult_all`, instead of their names."""
    if isinstance(answers, Mapping) and all(isinstance(it, Answer) for it in answers.values()):
        return answers.values()
    return answers


def _check(how: Vote) -> None:
    if how.weigh not in WEIGHTS:
        raise ValueError(f"weigh= must be {CONFIDENCE}, {RECORD} or {FEEDBACK}, not {how.weigh!r}")
    on: object = how.on
    if on is not None and not (isinstance(on, str) and on):
        raise ValueError(f"on= must be the name of one field of the answers, not {how.on!r}")
    if how.take not in ("", MEDIAN, ITEMS):
        raise ValueError(f"take= must be {MEDIAN} or {ITEMS}, not {how.take!r}")
    if how.take and how.weigh == RECORD:
        raise ValueError(
            f"a record counts whole answers that have won, so it cannot weigh take={how.take!r}: "
            f"weigh by {CONFIDENCE} or {FEEDBACK}"
        )


def _poll(ctx: Caller, answers: Iterable[Any], how: Best | Vote | Deliberate) -> Poll:
    """Sorts a list into answers, abstentions and missing members, and notes new gaps."""
    rated, is_guess = confidence.restored(answers)
    is_weighed = not isinstance(how, Vote) or how.weigh == CONFIDENCE
    if is_weighed and (is_guess or (ctx._has_rated_calls and _are_bare(rated))):  # noqa: SLF001
        ctx.log(UNTRACED, "warning")
    follows = ctx._follows  # noqa: SLF001
    origins = authors.restored(answers, [each for each, _ in rated])
    members: list[Member] = []
    missing, errors, gaps = [], [], []
    for index, ((each, stated), origin) in enumerate(zip(rated, origins, strict=True)):
        if isinstance(each, BaseException) and follows(Rule.TALLY):
            missing.append(name_of(origin.source.skill, index))
            errors += [each] if isinstance(each, Exception) else []
            gaps.append(f"{index}: {text_of(each) or type(each).__name__}")
        elif origin.has_failed:
            missing.append(name_of(origin.source.skill, index))
        else:
            answer = None if each is None else answer_of(each, stated=stated)
            members.append(Member(answer, index, origin.source.skill))
    sources = [_source_of(origin) for origin in origins]
    absent = list(dict.fromkeys(agent for source in sources for agent in source.missing))
    missing += absent
    on = how.on if isinstance(how, Vote) else None
    if isinstance(how, Vote) and follows(Rule.OPINIONS):
        _refuse_copies([sources[it.index] for it in members if not abstains(it.answer)])
    if on is not None and (lacking := _without_field(members, on)):
        members = [each for each in members if each not in lacking]
        missing += [each.name for each in lacking]
        absent += [each.name for each in lacking if sources[each.index].is_of_panel]
        gaps += [f"the answer of {each.name} has no field {on!r}" for each in lacking]
    if on is not None:
        members = [_abstaining_if_unset(each, on) for each in members]
    poll = Poll(members, missing, follows, on, len(absent))
    if errors and not (poll.answers or isinstance(how, Deliberate)):
        raise ctx._joined_error(errors)  # noqa: SLF001
    known = set(ctx.missing)  # The same list may be counted in several ways.
    ctx.missing.extend(gap for gap in gaps if gap not in known)
    return poll


def _source_of(origin: authors.Origin) -> authors.Source:
    """Returns the call that has given an item of a list."""
    own = authors.source_of(origin.value)
    return origin.source if own is authors.UNKNOWN else own


def _refuse_copies(sources: Sequence[authors.Source]) -> None:
    """Refuses a vote in which one opinion would count more than once."""
    copies: dict[bytes, list[authors.Source]] = {}
    for source in sources:
        if source.opinion:
            copies.setdefault(source.opinion, []).append(source)
    if len(most := max(copies.values(), key=len, default=[])) > 1:
        raise Refused(
            SAME_OPINION,
            f"{len(most)} of the {len(sources)} answers are one opinion, because they are one "
            f"cached result of {most[0].skill}, or one agent has won these equal calls against its "
            f"rivals: ask each agent once with ctx.consult_all({most[0].skill!r}, …). To sample "
            "one agent, give it a skill of its own, without cache=",
        )


def _without_field(members: Sequence[Member], on: str) -> list[Member]:
    """Returns the members whose answers lack a field, which at least one has to have."""
    given = [(it, it.answer.value) for it in members if it.answer and not abstains(it.answer)]
    lacking = [member for member, value in given if field_of(value, on) is UNSET]
    if given and len(lacking) == len(given):
        plain = made_plain(given[0][1])
        fields = named(list(map(str, plain))) if isinstance(plain, Mapping) else ""
        raise ValueError(
            f"no answer has the field {on!r}: "
            + (f"give on= one of {fields}" if fields else "leave out on=, which is for objects")
        )
    return lacking


def _abstaining_if_unset(member: Member, on: str) -> Member:
    """Lets a member abstain if the field that is voted on is None, as an elector would."""
    if member.answer is None or field_of(member.answer.value, on) is not None:
        return member
    return replace(member, answer=answer_of(None, member.answer.by))


def _are_bare(rated: list[tuple[Any, float | None]]) -> bool:
    """Returns whether there are answers, and all are plain values without a confidence."""
    return bool(rated) and all(s is None and answer_of(each).value is each for each, s in rated)


async def _best(ctx: Caller, poll: Poll, how: Best) -> Tally:
    answers = poll.answers
    if poll.is_silent:  # A judge would have nothing to choose from.
        return poll.vote([1.0] * len(answers))
    if how.shuffle:
        answers = [replace(each, by="") for each in ctx.random.sample(answers, len(answers))]
    place = await ctx.call(
        how.judge, question=made_plain(how.question, GIVEN), answers=told(answers)
    )
    if type(place) is not int or not 0 <= place < len(answers):
        name, _ = skill_named(how.judge)
        raise ValueError(
            f"the judge {name} must return the index of the best of {len(answers)} answers, but "
            f"it returned {place!r}"
        )
    return poll.tally(answers[place].value, "judge")


async def _vote(ctx: Caller, poll: Poll, how: Vote) -> Tally:
    if how.weigh in ("", CONFIDENCE):
        return counted(poll, how, poll.confidences() if how.weigh else [1.0] * len(poll.answers))
    is_earlier = how.weigh == RECORD and not poll.follows(Rule.TALLY)
    votes = poll.answers if is_earlier else poll.votes
    if not all(each.by for each in votes):
        ctx._warn(  # noqa: SLF001
            f"a vote by {how.weigh} cannot tell answers without an author apart: get them with "
            "ctx.consult, or pass the very list that ctx.gather or ctx.map has returned"
        )
    if how.weigh == FEEDBACK:
        return counted(poll, how, await _by_feedback(ctx, votes))
    found = counted(poll, how, [await _by_record(ctx, how.of, each.by) for each in votes])
    if lack_of_winner(found):
        return found
    won = poll.key(found.choice)
    for each, key in zip(votes, poll.keys, strict=True):
        await ctx.board.increment(f"{_record(how.of, each.by)}/{'won' if key == won else 'lost'}")
    return found


def _record(of: str, by: str) -> str:
    return f"records/{of}/{by or 'nobody'}"


async def _by_record(ctx: Caller, of: str, by: str) -> float:
    won = int(await ctx.board.get(f"{_record(of, by)}/won", 0))
    lost = int(await ctx.board.get(f"{_record(of, by)}/lost", 0))
    return _chance(won, won + lost)


async def _by_feedback(ctx: Caller, votes: list[Answer]) -> list[float]:
    names = sorted({each.by for each in votes} - {""})
    scores = await ctx._asked(scores_asked(names)) if names else {}  # noqa: SLF001
    if names and not scores:
        ctx._warn(  # noqa: SLF001
            "a vote by feedback has counted all answers equally, because none of their authors has "
            "a score: ctx.feedback counts only for skills that have bids or several agents"
        )
    return [_chance(*scores.get(each.by, (0, 0))) for each in votes]


def _chance(right: float, times: float) -> float:
    """Returns the chance of being right again by Laplace's rule, which is a half at first."""
    return (right + 1) / (times + 2)
