"""A vote as the gateway and the MCP server take it from their callers, and its result."""

from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from mesh.client.async_client import AsyncClient
from mesh.local.deciding import Decision

CLOSE_LIMIT_S = 1800


class WantedVote(Struct, forbid_unknown_fields=True):
    """A question for the electors. Each runs the skill on the input, and answers are counted."""

    skill: Annotated[str, Meta(min_length=1, description="The skill that each voter runs.")]
    input: Annotated[dict[str, Any], Meta(description="The skill's inputs.")] = {}
    options: Annotated[
        list[str | bool | int | float], Meta(description="The valid answers. By default, any.")
    ] = []
    rule: Annotated[str, Meta(description="majority, supermajority:2/3, unanimous or median.")] = (
        "majority"
    )
    voters: Annotated[int, Meta(ge=0, le=1024, description="How many vote. 0 means all.")] = 0
    close: Annotated[
        float, Meta(gt=0, le=CLOSE_LIMIT_S, description="The seconds that voters have to answer.")
    ] = 60
    independent: Annotated[
        bool, Meta(description="Count equal answers once if they share a peer or a worker token.")
    ] = False

    async def hold(self, client: AsyncClient) -> Decision:
        """Holds the vote. It is given up after twice `close` and a minute, even in the queue."""
        return await client.decide(
            self.skill, self.input, options=self.options, rule=self.rule, voters=self.voters,
            close=self.close, deadline=2 * self.close + 60, independent=self.independent,
        )  # fmt: skip


class CastVote(Struct):
    """One voter's answer, in the form in which answers were compared."""

    peer: str
    answer: Any
    abstains: bool


class VoteResult(Struct):
    """A decision. Act on `choice` only if `status` is `certified`.

    Otherwise it is `leaning`, if dishonest or missing voters could have changed the choice, or
    `undecided`. `relies_on` names the peers and worker tokens that could have decided alone.
    """

    status: str
    choice: Any
    margin: int
    needed: int
    votes: list[CastVote]
    missing: list[str]
    unanswered: list[str]
    relies_on: list[str]
    warning: str
    ballot: str


def result_of(decision: Decision) -> VoteResult:
    """Returns what a caller needs of a decision, without its certificate."""
    return msgspec.convert(decision, VoteResult, from_attributes=True)
