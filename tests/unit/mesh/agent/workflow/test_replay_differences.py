"""A step takes only the record that was made for it. Any difference is an error or a warning."""

import dataclasses
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import pytest
from pydantic import BaseModel, SecretStr

from mesh.agent import Context
from mesh.local.messages import JobEnd
from tests.support.workers.custody import Custody, decode

Body = Callable[[Context], Any]
both_modes = pytest.mark.parametrize("strict", [False, True], ids=["tolerant", "strict"])


def double(number: int) -> int:
    return 2 * number


def triple(number: int) -> int:
    return 3 * number


def same(value: Any) -> Any:
    return "recorded"


@dataclasses.dataclass
class Order:
    cents: int


class Transfer(BaseModel):
    cents: int


class Account:
    """An ordinary class, neither a dataclass nor a model."""

    def __init__(self, owner: str) -> None:
        self.owner = owner


def workflow_of(body: Body) -> Callable[..., Any]:
    async def flow(ctx: Context) -> Any:
        return await body(ctx)

    return flow


async def recorded(body: Body) -> Custody:
    """The history of a complete run, in which every question was answered with yes."""
    custody = Custody(workflow_of(body), echo=lambda **inputs: inputs)
    while (end := await custody.attempt()).status == "away":
        for place in decode(end.value):
            custody.end(place, "yes")
    assert end.status == "ok", end
    return custody


async def replayed(old: Body, new: Body, strict: bool = False) -> JobEnd:
    custody = await recorded(old)
    custody.become(workflow_of(new), strict)
    return await custody.attempt()


def assert_changed(end: JobEnd, *words: str) -> None:
    assert end.error_kind == "WorkflowChanged", end
    for word in words:
        assert word in end.error_message.partition("\n")[0]


def assert_warned(end: JobEnd, strict: bool, value: Any, *words: str) -> None:
    if strict:
        assert_changed(end, *words)
        return
    assert (end.status, decode(end.value)) == ("ok", value)
    (warning,) = end.workflow.warnings
    for word in words:
        assert word in warning


# Differences that are always errors.


@both_modes
@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ({"text": "Send the mail?"}, {"text": "Delete the archive?"}, ["Send the", "Delete the"]),
        ({"text": "Delete?\nf41"}, {"text": "Delete?\nf142"}, ["f41", "f142"]),
        ({"text": "x" * 300 + "f41"}, {"text": "x" * 300 + "f142"}, []),
        ({"options": ["yes", "no"]}, {"options": ["yes", "never"]}, ["'no'", "'never'"]),
        ({"about": {"file": "f41"}}, {"about": {"file": "f142"}}, ["subject"]),
        ({"about": Order(1)}, {"about": Order(2)}, ["subject"]),
    ],
    ids=["text", "second line", "end of a long text", "options", "subject", "typed subject"],
)
async def test_an_answer_is_never_given_to_another_question(old, new, words, strict) -> None:
    before, after = {"text": "Delete it?", **old}, {"text": "Delete it?", **new}
    end = await replayed(lambda ctx: ctx.ask(**before), lambda ctx: ctx.ask(**after), strict)
    assert_changed(end, *words)


async def test_a_question_that_changed_while_it_was_open_is_an_error() -> None:
    custody = Custody(workflow_of(lambda ctx: ctx.ask("Pay it?", about=5)))
    assert (await custody.attempt()).status == "away"
    custody.become(workflow_of(lambda ctx: ctx.ask("Pay it?", about=5000)))
    assert_changed(await custody.attempt())


@both_modes
async def test_an_unrepeatable_step_with_other_arguments_is_an_error(strict) -> None:
    end = await replayed(
        lambda ctx: ctx.options(repeatable=False).step(double, 41),
        lambda ctx: ctx.options(repeatable=False).step(double, 142),
        strict,
    )
    assert_changed(end, "double(41)", "double(142)")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (Order(1), Order(2)),
        (Transfer(cents=1), Transfer(cents=2)),
        ({1: "a", "1": "b"}, {1: "b", "1": "a"}),
        ([1, 2], [2, 1]),
        (1, True),
        (1, "1"),
        (None, float("nan")),
        (float("inf"), float("-inf")),
        (b"a", b"b"),
        (2**70, 2**70 + 1),
        (1 + 2j, 1 + 3j),
        ("x" * 100_000 + "a", "x" * 100_000 + "b"),
    ],
    ids=lambda value: type(value).__name__,
)
async def test_arguments_of_any_kind_are_compared(old, new) -> None:
    end = await replayed(
        lambda ctx: ctx.options(repeatable=False).step(same, old),
        lambda ctx: ctx.options(repeatable=False).step(same, new),
    )
    assert_changed(end)


async def test_what_an_unrepeatable_closure_captures_counts_as_its_arguments() -> None:
    amounts = [5, 5000]

    async def flow(ctx: Context) -> int:
        cents = amounts.pop(0)
        return await ctx.options(repeatable=False).step(lambda: cents)

    custody = Custody(flow)
    assert await custody.value() == 5
    assert_changed(await custody.attempt(), "5000")


async def test_a_record_that_an_unrepeatable_closure_captures_counts_as_its_arguments() -> None:
    amounts = [5, 5000]

    async def flow(ctx: Context) -> int:
        order = Order(amounts.pop(0))
        return await ctx.options(repeatable=False).step(lambda: order.cents)

    custody = Custody(flow)
    assert await custody.value() == 5
    assert_changed(await custody.attempt())


@both_modes
@pytest.mark.parametrize(
    "step",
    [
        lambda ctx, number: ctx.step(double, number),
        lambda ctx, number: ctx.step(partial(double, number)),
        lambda ctx, number: ctx.step(lambda: double(number)),
        lambda ctx, number: ctx.call("echo", number=number),
        lambda ctx, number: ctx.map("echo", [{"number": number}]),
    ],
    ids=["step", "partial", "closure", "call", "map"],
)
async def test_steps_that_come_in_another_order_are_an_error(step, strict) -> None:
    async def each(numbers: list[int], ctx: Context) -> list[Any]:
        return [await step(ctx, number) for number in numbers]

    end = await replayed(partial(each, [1, 2, 3]), partial(each, [1, 3, 2]), strict)
    assert_changed(end, "place 2", "place 3")


async def test_a_step_that_is_inserted_does_not_shift_the_records_of_the_others() -> None:
    async def each(numbers: list[int], ctx: Context) -> list[int]:
        return [await ctx.step(double, number) for number in numbers]

    assert_changed(await replayed(partial(each, [1]), partial(each, [7, 1])))


async def test_inputs_of_a_map_in_another_order_are_an_error() -> None:
    end = await replayed(
        lambda ctx: ctx.map("echo", [{"who": "ada"}, {"who": "bo"}]),
        lambda ctx: ctx.map("echo", [{"who": "bo"}, {"who": "ada"}]),
    )
    assert_changed(end)


async def test_branches_in_another_order_are_an_error() -> None:
    end = await replayed(
        lambda ctx: ctx.gather(ctx.step(double, 1), ctx.step(double, 2), allow_partial=True),
        lambda ctx: ctx.gather(ctx.step(double, 2), ctx.step(double, 1), allow_partial=True),
    )
    assert_changed(end)


async def test_reordered_lambdas_do_not_swap_their_values() -> None:
    async def old(ctx: Context) -> dict[str, int]:
        return {"price": await ctx.step(lambda: 500), "tax": await ctx.step(lambda: 19)}

    async def new(ctx: Context) -> dict[str, int]:
        return {"tax": await ctx.step(lambda: 19), "price": await ctx.step(lambda: 500)}

    assert_changed(await replayed(old, new), "19", "500")


async def test_reordered_lambdas_that_differ_only_in_a_variable_do_not_swap_their_values() -> None:
    async def old(ctx: Context) -> list[int]:
        gross, tax = 500, 19
        return [await ctx.step(lambda: gross - tax), await ctx.step(lambda: tax - gross)]

    async def new(ctx: Context) -> list[int]:
        gross, tax = 500, 19
        return [await ctx.step(lambda: tax - gross), await ctx.step(lambda: gross - tax)]

    assert_changed(await replayed(old, new))


async def test_another_function_at_the_same_place_is_an_error() -> None:
    end = await replayed(lambda ctx: ctx.step(double, 1), lambda ctx: ctx.step(triple, 1))
    assert_changed(end, "double", "triple")


async def test_a_handler_that_catches_the_difference_still_fails_and_starts_nothing() -> None:
    ran: list[str] = []

    async def careless(ctx: Context) -> str:
        for attempt in (ctx.ask("Delete f142?"), ctx.step(ran.append, "fallback")):
            try:
                await attempt
            except Exception:  # noqa: BLE001  # This is the mistake under test.
                continue
        return "done"

    assert_changed(await replayed(lambda ctx: ctx.ask("Delete f41?"), careless))
    assert ran == []


async def test_an_error_about_a_difference_does_not_show_a_secret() -> None:
    end = await replayed(
        lambda ctx: ctx.options(repeatable=False).step(same, [SecretStr("hunter2"), 1]),
        lambda ctx: ctx.options(repeatable=False).step(same, [SecretStr("hunter2"), 2]),
    )
    assert_changed(end)
    assert "hunter2" not in end.error_message


# Differences that are warnings, unless the workflow is strict.


@both_modes
async def test_a_repeatable_step_with_other_arguments_keeps_its_record(strict) -> None:
    end = await replayed(lambda ctx: ctx.step(double, 1), lambda ctx: ctx.step(double, 2), strict)
    assert_warned(end, strict, 2, "double(1)", "double(2)")


@both_modes
async def test_an_ordinary_object_with_other_attributes_is_a_difference(strict) -> None:
    end = await replayed(
        lambda ctx: ctx.step(same, Account("ada")),
        lambda ctx: ctx.step(same, Account("bo")),
        strict,
    )
    assert_warned(end, strict, "recorded", "same")


@both_modes
async def test_a_call_with_other_inputs_keeps_its_record(strict) -> None:
    end = await replayed(
        lambda ctx: ctx.call("echo", who="ada", stamp=1),
        lambda ctx: ctx.call("echo", who="ada", stamp=2),
        strict,
    )
    assert_warned(end, strict, {"who": "ada", "stamp": 1}, "echo", "stamp")


@both_modes
@pytest.mark.parametrize("is_named", [False, True])
async def test_history_that_the_new_code_never_reads_is_a_difference(is_named, strict) -> None:
    async def old(ctx: Context) -> None:
        await ctx.step(double, 1)
        await (ctx.options(name="extra") if is_named else ctx).step(triple, 1)

    end = await replayed(old, lambda ctx: ctx.step(double, 1), strict)
    assert_warned(end, strict, 2, "triple")


@both_modes
async def test_unread_history_is_a_difference_also_before_continue_as_new(strict) -> None:
    async def new(ctx: Context) -> Any:
        return ctx.go_on()

    end = await replayed(lambda ctx: ctx.step(triple, 1), new, strict)
    assert "triple" in (end.error_message if strict else end.workflow.warnings[0])


async def test_a_strict_workflow_does_no_new_work_past_history_that_it_skipped() -> None:
    ran: list[str] = []

    async def old(ctx: Context) -> None:
        await ctx.options(name="charge", repeatable=False).step(ran.append, "charged")

    async def new(ctx: Context) -> None:
        await ctx.options(name="payment", repeatable=False).step(ran.append, "charged")

    assert_changed(await replayed(old, new, strict=True))
    assert ran == ["charged"]


async def test_a_run_with_many_differences_reports_only_a_few() -> None:
    async def each(offset: int, ctx: Context) -> None:
        for number in range(50):
            await ctx.step(double, number + offset)

    end = await replayed(partial(each, 0), partial(each, 100))
    assert end.status == "ok"
    assert 0 < len(end.workflow.warnings) < 10


async def pay_in_a_helper(ctx: Context, order: Any) -> Any:
    return await ctx.step(lambda: same(order))


@dataclasses.dataclass
class Invoice:
    cents: int

    def charge(self) -> int:
        return self.cents


@pytest.mark.parametrize(
    "pay",
    [
        lambda ctx, cents: ctx.step(Invoice(cents).charge),
        lambda ctx, cents: pay_in_a_helper(ctx, Invoice(cents)),
        lambda ctx, cents: pay_in_a_helper(ctx, {"cents": cents}),
    ],
    ids=["method", "record in a helper", "dict in a helper"],
)
async def test_swapped_steps_that_differ_only_in_their_object_are_an_error(pay) -> None:
    async def each(amounts: list[int], ctx: Context) -> None:
        for cents in amounts:
            await pay(ctx, cents)

    assert_changed(await replayed(partial(each, [5, 700]), partial(each, [700, 5])))


async def test_a_step_that_changes_its_argument_is_a_warning_and_no_swap() -> None:
    def page(cursor: dict[str, int]) -> int:
        cursor["page"] += 1
        return cursor["page"]

    async def pages(count: int, ctx: Context) -> list[int]:
        cursor = {"page": 0}
        return [await ctx.step(page, cursor) for _ in range(count)]

    end = await replayed(partial(pages, 2), partial(pages, 4))
    assert end.status == "ok"
    assert "page" in end.workflow.warnings[0]


def login(user: str, password: str, *more: Any) -> None:
    """A step whose arguments must not be recorded."""


@pytest.mark.parametrize(
    "arguments",
    [
        ("hunter2",),
        ("", {"api_key": "hunter2"}),
        ("", "https://ada:hunter2@example.org"),
        ("", ["hunter2" + "x" * 2000]),
    ],
    ids=["parameter", "key", "url", "token"],
)
async def test_what_looks_like_a_credential_is_not_recorded(arguments) -> None:
    custody = await recorded(lambda ctx: ctx.step(login, "ada", *arguments))
    assert '"ada"' in custody.steps["1"].fingerprint
    assert "hunter2" not in custody.steps["1"].fingerprint


# What is no difference.


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
        ({0, 8}, {8, 0}),
        ({0, 8, "mixed"}, {"mixed", 8, 0}),
        ({(1, 2): 0, (3, 4): 0}, {(3, 4): 0, (1, 2): 0}),
        (object(), object()),
        (Transfer(cents=1), Transfer(cents=1)),
    ],
    ids=["dict", "set", "mixed set", "tuple keys", "connection", "model"],
)
async def test_equal_arguments_replay_whatever_their_order_or_address(old, new) -> None:
    end = await replayed(lambda ctx: ctx.step(same, old), lambda ctx: ctx.step(same, new), True)
    assert (end.status, list(end.workflow.warnings)) == ("ok", [])


async def test_fixing_the_body_of_a_function_or_its_retry_policy_is_no_difference() -> None:
    def double(number: int) -> int:
        return number + number + 1

    end = await replayed(
        lambda ctx: ctx.step(globals()["double"], 1),
        lambda ctx: ctx.options(retries=9, timeout=5).step(double, 1),
        strict=True,
    )
    assert (end.status, decode(end.value)) == ("ok", 2)


async def test_steps_that_are_added_at_the_end_are_no_difference() -> None:
    async def new(ctx: Context) -> int:
        return await ctx.step(triple, await ctx.step(double, 1))

    end = await replayed(lambda ctx: ctx.step(double, 1), new, strict=True)
    assert (end.status, decode(end.value)) == ("ok", 6)


async def test_a_closure_that_changes_a_list_of_the_handler_still_replays() -> None:
    async def flow(ctx: Context) -> None:
        seen: list[int] = []
        for number in range(3):
            await ctx.options(repeatable=False).step(lambda: seen.append(number))  # noqa: B023

    custody = Custody(flow)
    await custody.value()
    end = await custody.attempt()
    assert end.status == "ok", end


@both_modes
async def test_records_without_fingerprints_still_replay(strict) -> None:
    async def flow(ctx: Context) -> list[Any]:
        return [
            await ctx.options(repeatable=False).step(double, 1),
            await ctx.step(lambda: 500),
            await ctx.call("echo", who="ada"),
            await ctx.ask("Pay it?", about=5),
        ]

    custody = await recorded(flow)
    for place, step in custody.steps.items():
        custody.steps[place] = msgspec.structs.replace(step, fingerprint="")
    custody.become(flow, strict)
    end = await custody.attempt()
    assert decode(end.value) == [2, 500, {"who": "ada"}, "yes"]
    assert not end.workflow.warnings


async def test_a_question_without_a_fingerprint_is_still_compared_by_its_first_line() -> None:
    custody = await recorded(lambda ctx: ctx.ask("Send the mail?"))
    custody.steps["1"] = msgspec.structs.replace(custody.steps["1"], fingerprint="")
    custody.become(workflow_of(lambda ctx: ctx.ask("Delete the archive?")))
    assert_changed(await custody.attempt(), "Send the mail?", "Delete the archive?")
