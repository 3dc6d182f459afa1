"""In a strict workflow every item of a large collection counts for a step's fingerprint."""

from typing import Any

import pytest

from mesh.agent import Context
from mesh.agent.records.fingerprints import ITEMS_LIMIT
from tests.support.workers.custody import Custody

SIZE = 2 * ITEMS_LIMIT
COLLECTIONS = {
    "list": lambda item: [0, item, *range(SIZE)],
    "dict": lambda item: dict.fromkeys(range(SIZE), item),
    "set": lambda item: {-item, *range(SIZE)},
}


def size(rows: Any) -> int:
    return len(rows)


def flow_of(kind: str, is_captured: bool = False) -> Any:
    async def flow(ctx: Context, item: int) -> int:
        rows = COLLECTIONS[kind](item)
        return await (ctx.step(lambda: len(rows)) if is_captured else ctx.step(size, rows))

    return flow


def strict(flow: Any) -> Custody:
    custody = Custody(flow)
    custody.become(flow, strict=True)
    return custody


@pytest.mark.parametrize("is_captured", [False, True])
@pytest.mark.parametrize("kind", COLLECTIONS)
async def test_one_changed_item_is_an_error(kind, is_captured) -> None:
    custody = strict(flow_of(kind, is_captured))
    assert await custody.value(item=1) == await custody.value(item=1)
    end = await custody.attempt(item=2)
    assert end.error_kind == "WorkflowChanged"
    assert "large collection" in end.error_message


@pytest.mark.parametrize("was_strict", [False, True])
async def test_a_record_of_a_sample_and_one_of_the_whole_compare_equal(was_strict) -> None:
    flow = flow_of("list")
    custody = Custody(flow)
    for is_strict in (was_strict, not was_strict):
        custody.become(flow, is_strict)
        end = await custody.attempt(item=1)
        assert (end.status, end.workflow.warnings) == ("ok", [])


async def test_steps_that_differ_in_one_item_do_not_share_a_key() -> None:
    async def flow(ctx: Context) -> None:
        for item in (1, 2):
            await ctx.options(key="count").step(size, COLLECTIONS["list"](item))

    assert "KeyConflict" in (await strict(flow).attempt()).error_message
