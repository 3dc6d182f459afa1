"""A workflow repeats a request that was refused for a passing reason, where that is safe."""

from collections.abc import Callable
from typing import Any

import pytest
import trio

from mesh import Context, Refused
from mesh.local.messages import Ask
from mesh.local.messages import Refused as Refusal
from mesh.local.requests.strong_requests import Grant
from tests.support.workers.custody import Custody

SETTLED = [{"done": True, "reason": "", "version": 7, "values": [["k", 1, 7]]}]
BLOB = "ab" * 32
GRANT = Grant(name="k", token=7, ends=0)


def refusing(kinds: list[str], answer: Any) -> Callable[[Any], Any]:
    """A peer that refuses with these kinds in turn, and then answers."""
    left = list(kinds)
    return lambda arguments: Refusal(request=0, kind=left.pop(0), message="no") if left else answer


def custody_of(request: Callable[[Context], Any], kinds: list[str]) -> Custody:
    async def flow(ctx: Context) -> Any:
        try:
            await request(ctx)
        except Refused as refused:
            return [refused.kind, refused.outcome_unknown]
        return "done"

    decision = Refusal(request=0, kind="InvalidBallot", message="the last answer")
    answers = {"strong": SETTLED, "send": None, "decide": decision}
    return Custody(flow, **{verb: refusing(kinds, each) for verb, each in answers.items()})


def tries(custody: Custody) -> int:
    return sum(isinstance(each, Ask) for each in custody.asked)


def read(ctx: Context) -> Any:
    return ctx.board.strong.get("k")


def swap(ctx: Context) -> Any:
    return ctx.board.strong.compare_and_set("k", None, 1)


def send(ctx: Context) -> Any:
    return ctx.send("other", "mail")


@pytest.mark.parametrize(
    ("request_", "kinds"),
    [
        (read, ["NoQuorum"] * 100),
        (read, ["NoElectorate", "Unknown"]),
        (swap, ["NoQuorum"]),
        (lambda ctx: ctx.board.strong.renew(GRANT), ["OutcomeUnknown"]),
        (lambda ctx: ctx.step(lambda: swap(ctx)), ["NoQuorum"]),
        (send, ["Unreachable"] * 100 + ["UnknownTask"]),
    ],
)
async def test_a_passing_refusal_is_not_the_end_of_a_step(autojump_clock, request_, kinds) -> None:
    custody = custody_of(request_, kinds)
    assert await custody.value() == "done"
    assert await custody.value() == "done"
    assert tries(custody) == len(kinds) + 1
    (said,) = custody.told
    assert kinds[0] in said
    assert custody.parked[:1] == [True]


@pytest.mark.parametrize("kind", ["OutcomeUnknown", "Unknown"])
async def test_a_write_that_may_have_happened_is_not_repeated_and_says_so(
    autojump_clock, kind
) -> None:
    custody = custody_of(swap, ["NoQuorum", kind])
    assert await custody.value() == [kind, True]
    assert tries(custody) == 2


@pytest.mark.parametrize(
    ("request_", "kinds", "end"),
    [
        (read, ["NoQuorum"] * 100, ["NoQuorum", False]),
        (send, ["Unreachable"] * 100, ["Unreachable", True]),
    ],
)
async def test_a_timeout_that_the_caller_gave_ends_the_retries(
    autojump_clock, request_, kinds, end
) -> None:
    custody = custody_of(lambda ctx: request_(ctx.options(timeout=20)), kinds)
    began = trio.current_time()
    assert await custody.value() == end
    assert trio.current_time() - began == pytest.approx(20)


@pytest.mark.parametrize(("first", "is_unknown"), [([], False), (["Unreachable"], True)])
async def test_a_task_that_stays_unknown_is_an_error(autojump_clock, first, is_unknown) -> None:
    custody = custody_of(send, first + ["UnknownTask"] * 100)
    assert await custody.value() == ["UnknownTask", is_unknown]


@pytest.mark.parametrize(
    ("how", "kinds", "end"),
    [
        ({}, ["UnknownSkill", "NoQuorum", "NoDecision"], "InvalidBallot"),
        ({}, ["UnknownSkill"] * 100, "UnknownSkill"),
        ({"deadline": 30}, ["NoQuorum"] * 100, "NoQuorum"),
    ],
)
async def test_a_ballot_is_held_again(autojump_clock, how, kinds, end) -> None:
    custody = custody_of(lambda ctx: ctx.decide("judge", **how), kinds)
    assert await custody.value() == [end, False]


async def test_a_ballot_that_escalates_goes_to_people_without_a_quorum(autojump_clock) -> None:
    custody = custody_of(lambda ctx: ctx.decide("judge", escalate=True), ["NoQuorum"])
    assert (await custody.attempt()).status == "away"


async def test_an_attempt_that_was_replaced_does_not_repeat_its_write(
    autojump_clock, monkeypatch
) -> None:
    async def superseded(*arguments: Any) -> list[Any]:
        if not tries(custody):
            return []
        raise Refused("Superseded", "another attempt has taken over")

    monkeypatch.setattr("mesh.agent.jobs.children.Children.recall", superseded)
    custody = custody_of(swap, ["NoQuorum"])
    assert "Superseded" in (await custody.attempt()).error_message
    assert (tries(custody), custody.steps) == (1, {})


async def test_a_lease_that_was_granted_after_an_outage_counts_from_then(
    autojump_clock, monkeypatch
) -> None:
    async def flow(ctx: Context) -> float:
        return (await ctx.board.strong.lease("k", ttl=30)).left

    for clock in ("time.time", "time.monotonic"):
        monkeypatch.setattr(clock, trio.current_time)
    custody = Custody(flow, strong=refusing(["NoQuorum"] * 20, SETTLED))
    left = await custody.value()
    monkeypatch.undo()
    assert left == pytest.approx(30)


async def test_a_blob_is_waited_for_unless_the_caller_has_set_a_limit(
    autojump_clock, monkeypatch
) -> None:
    fetches = [False, False, True, False, True, False]

    async def get(self: Any, ref: Any, *, wait: float) -> bytes:
        if not fetches.pop(0):
            raise TimeoutError("its holder is away")
        return b"content"

    async def flow(ctx: Context, wait: float | None) -> str:
        return (await ctx.blobs.get(BLOB, wait=wait)).decode()

    monkeypatch.setattr("mesh.local.api.async_blobs.AsyncBlobs.get", get)
    custody = Custody(flow)
    for _ in ("the first run", "a replay"):
        assert await custody.value(wait=None) == "content"
    assert (await Custody(flow).attempt(wait=1)).error_kind == "TimeoutError"
