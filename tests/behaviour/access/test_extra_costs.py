"""Costs that no limit counts, and things without a price, reach every bill exactly once."""

import pytest

from mesh import Agent, Context, TaskFailed
from mesh.agent import current_context
from mesh.definitions.extra_costs import OTHERS, UNPRICED_LIMIT, UNPRICED_NAME_LIMIT, Extras
from mesh.local.amounts import amounts_of
from mesh.testing import LocalMesh

PRICED, UNKNOWN = "searcher", "home-made"
TOKENS, USD = 100_000, 0.013
TINY = {"tokens": 50, "usd": 0.001}
agent, sent = Agent("library"), []
talks = agent.actor("talk", key="user")


def use(model):
    """Reports an extra as a model's request does. test_price_list.py has the real requests."""
    sent.append(model)
    ctx, is_priced = current_context(), model == PRICED
    unpriced = () if is_priced else ((model[:UNPRICED_NAME_LIMIT], 1),)
    extras = Extras(amounts_of({"tokens": TOKENS, "usd": USD * is_priced}), unpriced)
    ctx._meter.add_extras(extras)  # noqa: SLF001
    ctx._settle(None)  # noqa: SLF001


@agent.skill(slots=64, timeout=600)
async def index(ctx: Context, seconds: float = 0, fails: int = 0) -> str:
    use(PRICED)
    await ctx.sleep(seconds)
    use(UNKNOWN)
    if ctx.attempt <= fails:
        raise ConnectionError("the index is down")
    return "yes"


@talks.handler
async def chat(ctx: Context, user: str) -> str:
    return await ctx.call(index)


@agent.on("docs/")
async def digest(ctx: Context) -> None:
    await ctx.call(index)


@agent.workflow
async def everything(ctx: Context, seconds: float = 0) -> None:
    await ctx.call(index, seconds=seconds, fails=1)
    await ctx.call(chat, user="u")
    await ctx.decide(index, {"seconds": seconds})
    await (await ctx.board.post({"docs/1": 1})).wait()
    async with ctx.reserve(tokens=10):
        ctx.spend(tokens=0)


@talks.handler
async def confer(ctx: Context, user: str) -> None:
    await ctx.call(everything)


@agent.workflow
async def delegate(ctx: Context) -> None:
    await ctx.call(confer, user="boss")
    async with ctx.reserve(tokens=10):
        ctx.spend(tokens=0)


@pytest.fixture
def mesh():
    sent.clear()
    with LocalMesh(peers=4, agents=agent) as started:
        yield started


def assert_complete(bill):
    assert bill["spent"]["tokens"] == TOKENS * len(sent)
    assert bill["spent"]["usd"] == pytest.approx(USD * sent.count(PRICED))
    assert bill["unpriced"] == {UNKNOWN: sent.count(UNKNOWN)}


@pytest.mark.parametrize("of_principal", [None, TINY])
@pytest.mark.parametrize("of_run", [{"calls": 100}, TINY])
def test_extra_costs_are_on_every_bill_and_no_limit_counts_them(mesh, of_run, of_principal):
    token = mesh.client.tokens.create("ada", principal="ada", budget=of_principal, skills="*")
    ada = mesh.connect(token=token.token).options(budget=of_run)
    run = ada.submit("everything")
    warnings = " ".join(mesh.client.handle(run.id).outcome().warnings)
    mesh.run(5)
    assert (run.outcome().state, len(sent)) == ("done", 16)
    assert_complete(mesh.client.task(run.id))
    for text in ("passed the budget of 50 tokens", "passed the budget of $0.001", "no known price"):
        assert warnings.count(text) == (TINY in (of_run, of_principal))
    ada.call("index")  # This one begins in a local store.
    mesh.run(5)
    assert_complete(bill := mesh.client.budget("ada"))
    assert bill["counted"]["tokens"] == bill["counted"]["usd"] == 0
    lines = mesh.client.tasks(limit=100)
    assert sum(it["ledger"]["tokens"] for it in lines) == TOKENS * len(sent)
    assert sum(it.get("own_unpriced", {}).get(UNKNOWN, 0) for it in lines) == sent.count(UNKNOWN)


def test_extra_costs_of_a_turns_voters_and_chains_are_billed_to_its_caller_once(mesh):
    run = mesh.client.options(budget=TINY).submit("delegate")
    run.result()
    mesh.run(5)
    assert len(sent) == 16
    assert_complete(mesh.client.task(run.id))


@pytest.mark.parametrize("after", [3, 5, 7, 11])
def test_extra_costs_are_billed_once_across_a_change_of_leader(mesh, after):
    ada = mesh.connect(token=mesh.client.tokens.create("ada", principal="ada", skills="*").token)
    run = ada.options(budget=TINY).submit("everything", seconds=1)
    mesh.run_until(lambda: len(sent) >= after)
    mesh.run(0.5)
    mesh.pause(mesh.client.task(run.id)["custodian"], 3)
    run.result()
    mesh.run(20)
    assert_complete(mesh.client.task(run.id))
    assert_complete(mesh.client.budget("ada"))


def test_a_chain_has_them_and_a_reset_clears_them(mesh):
    chain = mesh.client.board.post({"docs/1": 1})
    chain.wait()
    assert_complete(mesh.client.budget(f"mesh.chain/{chain.id}"))
    for _ in range(2):
        sent.clear()
        mesh.client.options(principal="bob").call(index)
        mesh.run(1)
        assert_complete(mesh.client.budget("bob", reset=True))
        assert "unpriced" not in mesh.client.budget("bob")


@agent.skill
async def by_hand(ctx: Context, reserves: bool) -> None:
    if reserves:
        async with ctx.reserve(tokens=TOKENS, usd=USD):
            use(PRICED)
    else:
        use(PRICED)
        ctx.spend(tokens=TOKENS, usd=USD)


@pytest.mark.parametrize("reserves", [False, True])
def test_a_handler_that_reports_them_itself_is_limited_and_pays_once(mesh, reserves):
    ada = mesh.client.options(principal="ada", budget={"tokens": TOKENS})
    assert not ada.submit(by_hand, reserves=reserves).outcome().warnings
    mesh.run(1)
    bill = mesh.client.budget("ada")
    for amounts in (bill["spent"], bill["counted"]):
        assert (amounts["tokens"], amounts["usd"]) == (TOKENS, USD)
    with pytest.raises(TaskFailed, match="is used up"):
        ada.call(by_hand, reserves=reserves)


@agent.skill
async def at_contract_price(ctx: Context, is_first: bool = False) -> None:
    ctx.spend(usd=USD / 2 * is_first)
    use(PRICED)
    ctx.spend(usd=USD / 2 * (not is_first))


@pytest.mark.parametrize("is_first", [False, True])
def test_a_reported_price_replaces_the_listed_one(mesh, is_first):
    mesh.client.options(principal="ada").call(at_contract_price, is_first=is_first)
    mesh.run(1)
    assert mesh.client.budget("ada")["spent"]["usd"] == pytest.approx(USD / 2)
    assert [it.level for it in mesh.logs if "replace the list" in it.text] == ["info"]


@agent.workflow
async def reports_for(ctx: Context, child: str) -> None:
    await ctx.call(child)
    ctx.spend(usd=USD)


@pytest.mark.parametrize(("child", "warns"), [("index", True), ("at_contract_price", False)])
def test_a_parent_that_may_report_its_childs_listed_price_is_warned(mesh, child, warns):
    warnings = mesh.client.submit(reports_for, child=child).outcome().warnings
    assert ["the same cost" in each for each in warnings] == [True] * warns


@agent.skill
async def many_models(ctx: Context) -> None:
    for number in range(40):
        use(f"{number}-{'long' * 50}")


def test_names_beyond_the_limit_are_counted_together(mesh):
    run = mesh.client.submit(many_models)
    run.result()
    unpriced = mesh.client.task(run.id)["unpriced"]
    assert (len(unpriced), sum(unpriced.values()), unpriced[OTHERS]) == (UNPRICED_LIMIT, 40, 25)


@agent.skill
async def request(ctx: Context, tokens: int) -> None:
    async with ctx.reserve(tokens=tokens):
        pass


def test_an_error_says_when_one_request_is_larger_than_the_whole_budget(mesh):
    ada = mesh.client.options(principal="ada", budget={"tokens": 100})
    with pytest.raises(TaskFailed, match=r"is too small .* larger than the whole budget"):
        ada.call(request, tokens=101)
    ada.call(request, tokens=60)
    with pytest.raises(TaskFailed, match=r"is used up \([^)]*\): "):
        ada.call(request, tokens=100)
