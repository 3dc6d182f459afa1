"""Calls a skill for an `Answer`, which debates and `Context.consult` do."""

from collections.abc import Awaitable, Iterable, Mapping, Sequence
from random import Random
from typing import Any, Protocol

from msgspec.structs import replace

from mesh.agent.combining import Answer
from mesh.agent.context.counting import answer_of
from mesh.agent.jobs import authors, confidence
from mesh.agent.outcome import Partial
from mesh.definitions.replay_rules import Rule
from mesh.local.api.async_board import AsyncBoard
from mesh.local.errors import Refused
from mesh.local.options import SkillLike, skill_named
from mesh.local.requests.board_requests import BoardAsked


class Caller(Protocol):
    """What votes and debates need of a `Context`."""

    missing: list[str]

    @property
    def board(self) -> AsyncBoard:
        """The blackboard."""

    @property
    def random(self) -> Random:
        """A random number generator that a replay repeats."""

    def _follows(self, rule: Rule) -> bool:
        """Returns whether this handler follows a rule."""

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

    def _warn(self, text: str) -> None:
        """Gives a workflow a warning, or a plain skill a line in its log."""

    async def _asked(self, asked: BoardAsked) -> Any:
        """Sends a request to the peer. In a workflow this is a step."""

    def _joined_error(self, errors: Sequence[Exception]) -> Exception:
        """Returns the first error, for which a redrive then repeats all these calls."""


async def consult(
    ctx: Caller, skill: SkillLike, inputs: Mapping[str, Any], agent: str = ""
) -> Answer:
    """Calls a skill for an `Answer`. This implements `Context.consult`.

    The `agent` that is known to answer is the author, whomever the answer names.
    """
    value = await ctx.call(skill, **inputs)
    answer = answer_of(value, agent or skill_named(skill)[0], confidence.of(value))
    if agent and answer.by != agent:
        answer = replace(answer, by=agent)
    authors.remember(answer, authors.of(value))
    return answer


def require_confidence(ctx: Caller, feature: str) -> None:
    """Refuses a feature that would take every call of an older run for fully confident."""
    if not ctx._follows(Rule.CONFIDENCE):  # noqa: SLF001
        raise Refused(
            "OlderPeer",
            f"{feature} needs the confidence of calls, which this run's history does not record: "
            "start a new run",
        )
