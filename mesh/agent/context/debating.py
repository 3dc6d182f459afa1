"""Holds the debate that a `Deliberate` describes, with its judge and its questions to people."""

from typing import Any

import msgspec

from mesh.agent.combining import Answer, DecidedBy, Deliberate, Tally, lack_of_winner
from mesh.agent.context.consulting import Caller, consult, require_confidence
from mesh.agent.context.counting import Member, Poll, answer_of, earlier_key, named, told
from mesh.agent.jobs import confidence
from mesh.agent.outcome import Result
from mesh.definitions.replay_rules import Rule
from mesh.local.errors import TaskFailed
from mesh.local.escalating import Escalate, escalation_of
from mesh.local.ipc.value_encoding import SHOWN as SHOWN_STYLE
from mesh.local.ipc.value_encoding import made_plain
from mesh.local.options import SkillLike, skill_named
from mesh.local.values.conversion import GIVEN

ROUNDS_LIMIT = 100
"""The maximum number of rounds in one deliberation."""
GO_ON = "go on"
"""The option with which a person asks for another round of deliberation."""
OTHER = "another answer"
"""The option with which a person rejects all answers of an escalated deliberation."""
SHOWN = 60
"""The number of characters of each answer that are shown in a person's list of options."""


class Debate:
    """One debate, which begins with the answers of a poll. Each round replaces that poll."""

    def __init__(self, ctx: Caller, how: Deliberate, poll: Poll) -> None:
        self._ctx = ctx
        self._how = how
        self._when = _checked(ctx, how)
        self._question = made_plain(how.question, GIVEN)
        self._agents = how.agents
        self._poll = poll
        self._rounds = 0
        self._lost: list[str] = []
        """The debaters that have dropped out, without whom the others cannot agree."""

    async def hold(self) -> Tally:
        """Holds rounds until one decides, and returns its tally."""
        found = None
        while found is None and self._rounds < self._how.rounds:
            await self._next_round()
            found = await self._verdict()
        if found is None:
            found = await self._without_agreement()
        for warning in self._poll.warnings:
            self._ctx._warn(warning)  # noqa: SLF001
        if self._lost and found.decided_by != "person" and not lack_of_winner(found):
            self._ctx._warn(  # noqa: SLF001
                f"a debate has reached no agreement, because it has lost {named(self._lost)}, so a "
                f"{found.decided_by} decided: pass escalate=True to ask a person"
            )
        return found

    async def _next_round(self) -> None:
        """Asks all agents that are left side by side. Those that fail drop out."""
        ctx, inputs = self._ctx, {"question": self._question, "answers": told(self._poll.answers)}
        self._rounds += 1

        async def ask(agent: SkillLike) -> Answer | Exception:
            try:
                return await consult(ctx, agent, inputs)
            except (TaskFailed, msgspec.ValidationError) as error:
                if not ctx._follows(Rule.CONFIDENCE):  # noqa: SLF001
                    raise  # An older run may have caught this, and has to replay as it ran.
                return error

        said = list(zip(self._agents, await ctx.gather(*map(ask, self._agents)), strict=True))
        failed = [(agent, each) for agent, each in said if isinstance(each, Exception)]
        left = [(agent, each) for agent, each in said if isinstance(each, Answer)]
        if len(left) < self._how.min_answers:
            raise ctx._joined_error([error for _, error in failed])  # noqa: SLF001
        missing = list(self._poll.missing)
        for agent, error in failed:
            name, reason = skill_named(agent)[0], str(error).partition("\n")[0]
            missing.append(name)
            self._lost += [name] * ctx._follows(Rule.GAPS)  # noqa: SLF001
            ctx.missing.append(f"the debater {name} from round {self._rounds}: {reason}")
        self._agents = [agent for agent, _ in left]
        members = [Member(answer, index) for index, (_, answer) in enumerate(left)]
        self._poll = Poll(members, missing, self._poll.follows)

    async def _verdict(self) -> Tally | None:
        """Returns the tally if the last round ends the debate."""
        how, answers = self._how, self._poll.answers
        if how.judge is not None:
            agreed = await self._ctx.call(how.judge, question=self._question, answers=told(answers))
            if agreed is None:
                return None
            sure = confidence.of(agreed)
            if doubt := self._doubt(agreed, sure):
                of_judge = answer_of(Result(agreed, sure), skill_named(how.judge)[0])
                return await self._escalated([*answers, of_judge], doubt)
            return self._tally(agreed, "judge")
        if how.person:
            options, about = self._offered(answers)
            text = f"Which answer counts? {GO_ON!r} has them deliberate on."
            taken = await self._ctx.ask(text, options=[*options, GO_ON], about=about, who=how.who)
            if taken == GO_ON:
                return None
            return self._tally(answers[options.index(taken)].value, "person")
        if not self._poll.is_agreed or self._poll.is_outnumbered:
            return None
        if doubt := self._doubt(answers[0].value):
            return await self._escalated(answers, doubt)
        if self._lost:  # Further rounds would not bring it back.
            return self._poll.vote(self._poll.confidences(), self._rounds)
        return self._tally(self._poll.agreed_answer, "agreement")

    async def _without_agreement(self) -> Tally:
        poll = self._poll
        if self._when is not None and poll.is_outnumbered:
            nothing = [] if poll.is_silent else [Answer(None, by=", ".join(poll.abstentions))]
            return await self._escalated([*poll.answers, *nothing], "most agents have abstained")
        if self._when is not None:
            return await self._escalated(poll.answers, "the agents have not reached an agreement")
        found = poll.vote(poll.confidences(), self._rounds)
        if lack_of_winner(found) or self._lost:
            return found
        poll.warnings.append(
            f"a debate has reached no agreement in round {self._rounds}, its last, so a vote "
            "by confidence decided: allow more rounds, or pass escalate=True to ask a person"
        )
        return found

    def _tally(self, choice: Any, decided_by: DecidedBy) -> Tally:
        return self._poll.tally(choice, decided_by, rounds=self._rounds)

    def _doubt(self, agreed: Any, of_judge: float | None = None) -> str:
        """Returns why people should look at an agreed answer, or "" if it stands."""
        when, poll = self._when, self._poll
        if when is None:
            return ""
        if self._lost:
            return f"the debate has lost {named(self._lost)}"
        if when.disagreeing and not poll.is_agreed:
            return "the agents disagree"
        if of_judge is not None and of_judge < when.below:
            return f"the judge is only {of_judge:.0%} sure"
        chosen, pairs = poll.key(agreed), zip(poll.answers, poll.keys, strict=True)
        # A judge may put the agreement in its own words.
        backers = [each for each, key in pairs if key == chosen] or poll.answers
        stated = [each.confidence for each in backers]
        is_off_scale = poll.follows(Rule.SPELLING) and not all(each <= 1 for each in stated)
        is_high = not poll.has_mixed_scales and all(each / 100 >= when.below for each in stated)
        if when.below and is_off_scale and not is_high:  # High percentages pass on either scale.
            return "the agents' confidence is not between 0 and 1"
        sure = round(sum(stated) / len(stated), 6)
        return f"the agents are only {sure:.0%} sure" if sure < when.below else ""

    def _offered(self, answers: list[Answer]) -> tuple[list[str], dict[str, Any]]:
        """Returns a question's options, one for each answer, and what is shown with it."""
        texts = [it.value if isinstance(it.value, str) else earlier_key(it.value) for it in answers]
        options = [
            f"{number}: {each.by}: {text[:SHOWN]}"
            for number, (each, text) in enumerate(zip(answers, texts, strict=True), 1)
        ]
        question = made_plain(self._how.question)
        about = {"question": question, "answers": told(answers, SHOWN_STYLE)}
        return options, about | {"missing": self._lost} if self._lost else about

    async def _escalated(self, answers: list[Answer], why: str) -> Tally:
        """Returns the tally of the answer that a person picks, or gives instead."""
        when = self._when
        assert when is not None, "only a debate that escalates has doubts"
        options, about = self._offered(answers)
        terms: dict[str, Any] = {
            "about": about | {"why": why},
            "who": when.who or self._how.who,
            "timeout": when.timeout,
        }
        text = when.question or f"Which answer counts? You are asked because {why}."
        taken = await self._ctx.ask(text, options=[*options, OTHER], **terms)
        if taken != OTHER:
            return self._tally(answers[options.index(taken)].value, "person")
        kinds = {type(each.value) for each in answers if each.value is not None}
        kind: Any = kinds.pop() if len(kinds) == 1 else None
        own = await self._ctx.ask("What is the right answer?", type=kind, **terms)
        return self._tally(own, "person")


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
