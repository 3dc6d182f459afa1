"""A vote as the gateway and the MCP server take it from their callers, and its result."""

import asyncio
from functools import partial
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from mesh.client.async_client import AsyncClient
from mesh.local.deciding import WON, Decision
from mesh.local.errors import Refused

CLOSE_LIMIT_S = 1800
OPEN_VOTES_LIMIT = 16
KEPT_S = 600.0
"""How long a decision is kept for a caller that has not asked for it again."""
_RULES = "^(majority|unanimous|median|supermajority(:[0-9]{1,4}/[0-9]{1,4}(:(fakes|vetoes))?)?)$"


class WantedVote(Struct, forbid_unknown_fields=True):
    """A question for the electors. Each runs the skill on the input, and answers are counted."""

    skill: Annotated[str, Meta(min_length=1, description="The skill that each voter runs.")]
    input: Annotated[dict[str, Any], Meta(description="The skill's inputs.")] = {}
    options: Annotated[
        list[str | bool | int | float], Meta(description="The valid answers. By default, any.")
    ] = []
    rule: Annotated[
        str,
        Meta(
            description="majority, supermajority:2/3, unanimous or median.",
            extra_json_schema={"pattern": _RULES},
        ),
    ] = "majority"
    voters: Annotated[int, Meta(ge=0, le=1024, description="How many vote. 0 means all.")] = 0
    close: Annotated[
        float, Meta(gt=0, le=CLOSE_LIMIT_S, description="The seconds that voters have to answer.")
    ] = 60
    independent: Annotated[
        bool | UnsetType,
        Meta(
            description="By default, equal answers count once if they share a peer or a worker "
            "token, and a vote that fails only for that reason is an error. True returns such a "
            "vote. False counts all answers, and so trusts whatever they share."
        ),
    ] = UNSET
    on: Annotated[
        str, Meta(description="The one field of the answers to compare. By default, all of them.")
    ] = ""

    async def hold(self, client: AsyncClient) -> Decision:
        """Holds the vote. It is given up after twice `close` and a minute, even in the queue."""
        return await client.decide(
            self.skill, self.input, options=self.options, rule=self.rule, voters=self.voters,
            close=self.close, deadline=2 * self.close + 60,
            independent=None if self.independent is UNSET else self.independent, on=self.on or None,
        )  # fmt: skip


class CastVote(Struct):
    """One voter's answer, in the form in which answers were compared, and the agent that gave it.

    In a vote `on` one field, `whole` has all fields of the answer.
    """

    peer: str
    agent: str
    answer: Any
    abstains: bool
    whole: Any = UNSET


class VoteResult(Struct):
    """A decision. `choice` is null unless `status` is `certified`.

    Otherwise it is `leaning`, if dishonest or missing voters could have put the `leading` answer
    ahead, or `undecided`, and `why` gives the cause. `relies_on` names the peers and worker tokens
    that could have decided alone.
    """

    status: str
    choice: Any
    leading: Any
    margin: int
    needed: int
    votes: list[CastVote]
    missing: list[str]
    unanswered: list[str]
    relies_on: list[str]
    warning: str
    ballot: str
    why: str


def result_of(decision: Decision) -> VoteResult:
    """Returns what a caller needs of a decision, without its certificate."""
    told = {name: getattr(decision, name) for name in {*VoteResult.__struct_fields__} - {"choice"}}
    told["choice"] = decision.choice if decision.status in WON else None
    told["votes"] = [
        CastVote(it.peer, it.agent, it.answer, it.abstains, it.whole if decision.on else UNSET)
        for it in decision.votes
    ]
    return VoteResult(**told)


class OpenVotes:
    """Holds votes for a caller that cannot wait for long, and asks again instead, under asyncio."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._votes: dict[bytes, asyncio.Task[Decision]] = {}

    async def await_decision(self, wanted: WantedVote, wait_s: float) -> Decision | None:
        """Starts a vote unless an equal one is open, and returns its decision if it comes in time.

        Raises:
            Refused: ``Busy``, or as `AsyncClient.decide`.
        """
        key = msgspec.json.encode(wanted, order="sorted")
        if (vote := self._votes.get(key)) is None:
            if len(self._votes) >= OPEN_VOTES_LIMIT:
                text = f"{OPEN_VOTES_LIMIT} votes are open or unread: wait for one of them first"
                raise Refused("Busy", text)
            vote = self._votes[key] = asyncio.create_task(wanted.hold(self._client))
            vote.add_done_callback(partial(self._keep_for_a_while, key))
        if not (await asyncio.wait([vote], timeout=wait_s))[0]:
            return None
        self._forget(key, vote)
        return vote.result()

    def _keep_for_a_while(self, key: bytes, vote: asyncio.Task[Decision]) -> None:
        if not vote.cancelled():
            vote.exception()  # Otherwise asyncio logs an error that nobody has asked for.
            vote.get_loop().call_later(KEPT_S, self._forget, key, vote)

    def _forget(self, key: bytes, vote: asyncio.Task[Decision]) -> None:
        if self._votes.get(key) is vote:
            del self._votes[key]
