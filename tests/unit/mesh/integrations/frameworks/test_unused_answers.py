"""Code and data change under an open approval, and no answer is dropped silently."""

import dataclasses
from typing import Annotated

import agents
import pydantic_ai
import pytest
from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.tools import StructuredTool
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, interrupt
from pydantic_ai.capabilities import Hooks

from mesh import Agent, Context, Sensitive
from mesh.agent import WorkflowChanged, current_context
from mesh.integrations.langgraph import MeshSaver, run_graph
from mesh.integrations.openai_agents import run_agent
from mesh.integrations.pydantic_ai import MeshDurability
from mesh.testing import LocalMesh, ScriptedModel, ToolCall
from tests.support.frameworks.graph_threads import Conversation, chain, invoking
from tests.support.tasks.earlier_runs import runs_begin_in

ARGUMENTS = {"cents": 300}
CALL = {"name": "refund", "args": ARGUMENTS, "id": "c1"}


@dataclasses.dataclass
class Shop:
    """The code and the data that a deploy may change."""

    paid: list = dataclasses.field(default_factory=list)
    threshold: int = 100
    tool: str = "refund"
    parameter: str = "cents"
    is_withdrawn: bool = False

    def pay(self, cents):
        self.paid.append(cents)
        return "paid"

    def function(self, asks=None):
        async def body(cents):
            if self.is_withdrawn or (asks and cents > self.threshold and not await asks(cents)):
                return "not paid"
            return self.pay(cents)

        async def refund(cents: int = 999) -> str:
            """Refunds a part of an order, or all of it."""
            return await body(cents)

        async def renamed(amount: int = 999) -> str:
            """Refunds a part of an order, or all of it."""
            return await body(amount)

        return refund if self.parameter == "cents" else renamed


async def asks_people(cents):
    return await current_context().ask("Pay?", options=["yes", "no"]) == "yes"


async def interrupts(cents):
    return interrupt("Pay?")


def sdk(shop, asks=None):
    needs = not asks and shop.threshold < 300
    tool = agents.function_tool(
        shop.function(asks), name_override=shop.tool, needs_approval=needs, strict_mode=False
    )
    return run_agent(agents.Agent("desk", model="gpt-4o", tools=[tool]), "go")


def pydantic(shop, asks=None):
    needs = not asks and shop.threshold < 300
    tool = pydantic_ai.Tool(shop.function(asks), name=shop.tool, requires_approval=needs)
    bot = pydantic_ai.Agent(
        "openai:gpt-4o", name="desk", tools=[tool], capabilities=[MeshDurability()]
    )
    return bot.run("go")


def reviewing(shop):
    """A node that reviews calls as LangChain's `HumanInTheLoopMiddleware` does."""

    def review(state):
        request = {
            "action_requests": [{"name": "refund", "args": ARGUMENTS}],
            "review_configs": [{"allowed_decisions": ["approve", "reject"]}],
        }
        if shop.is_withdrawn:
            return Command(goto=END)
        if shop.threshold < 300 and interrupt(request)["decisions"][0]["type"] == "reject":
            return Command(update={"messages": [ToolMessage("no", tool_call_id="c1")]}, goto=END)
        return Command(goto="tools")

    return review


def graph_of(shop, asks=None, saver=None):
    tool = StructuredTool.from_function(coroutine=shop.function(asks), name=shop.tool)
    builder = StateGraph(MessagesState).add_node("tools", ToolNode([tool]))
    if asks:
        builder.add_edge(START, "tools")
    else:
        builder.add_node("review", reviewing(shop)).add_edge(START, "review")
    return builder.compile(checkpointer=saver or MeshSaver())


def graph(shop, asks=None):
    return run_graph(graph_of(shop, asks), {"messages": [AIMessage("", tool_calls=[CALL])]})


def in_a_node(shop, asks):
    async def pay(state):
        await shop.function(asks)(300)

    return run_graph(chain(pay, saver=MeshSaver()), {"messages": []})


def script(request):
    return request.results[-1] if request.results else ToolCall("refund", ARGUMENTS)


@pytest.fixture(autouse=True)
def offline(monkeypatch):
    monkeypatch.setenv("OPENAI_API_KEY", "none")
    agents.set_tracing_disabled(True)


def open_questions(mesh):
    mesh.run_until(mesh.questions)
    return mesh.questions()


def outcome_of(run, change, answer, *, is_restored=False):
    """Runs a strict workflow whose first attempt is lost, and that a later question follows."""
    shop, agent = Shop(), Agent("desk")

    @agent.workflow(strict=True)
    async def claim(ctx: Context) -> str | None:
        result = await run(shop)
        await ctx.ask("Close?")
        return getattr(result, "output", None) or getattr(result, "final_output", None)

    with LocalMesh(peers=1, agents=agent, model=ScriptedModel(script), seed=1) as mesh:
        task = mesh.client.submit("claim")
        (first,) = open_questions(mesh)
        mesh.run(10)
        mesh.client.pause(skill="claim")  # The answer has to come before the replay.
        mesh.kill(*mesh.peers)
        vars(shop).update(change)
        mesh.restart(*mesh.peers)
        if answer is not None:
            mesh.answer(first["id"], answer)
        mesh.client.resume(skill="claim")
        mesh.run(60)
        if is_restored:
            assert task.outcome(1).error.kind == "WorkflowChanged"
            assert shop.paid == []
            vars(shop).update(vars(Shop()))
            mesh.client.redrive(task.id)
            mesh.run(60)
        for question in mesh.questions():
            assert question["question"] == "Close?"
            mesh.answer(question["id"], "yes")
        return mesh.client.handle(task.id).outcome(600), shop.paid


APPROVALS = {"sdk": sdk, "pydantic-ai": pydantic, "graph": graph}
OWN_QUESTIONS = {
    "sdk tool": lambda shop: sdk(shop, asks_people),
    "pydantic-ai tool": lambda shop: pydantic(shop, asks_people),
    "graph tool": lambda shop: graph(shop, asks_people),
    "graph tool's interrupt": lambda shop: graph(shop, interrupts),
    "node": lambda shop: in_a_node(shop, asks_people),
    "node's interrupt": lambda shop: in_a_node(shop, interrupts),
}
RUNS = APPROVALS | OWN_QUESTIONS


def unused(outcome, answer):
    return [each for each in outcome.warnings if f'never used the answer "{answer}"' in each]


@pytest.mark.parametrize("answer", ["yes", "no"])
@pytest.mark.parametrize("name", RUNS)
def test_a_run_that_has_not_changed_has_no_warning(name, answer):
    outcome, paid = outcome_of(RUNS[name], {}, answer)
    assert (outcome.state, outcome.warnings, paid) == ("done", (), [300] * (answer == "yes"))


@pytest.mark.parametrize("name", APPROVALS)
def test_a_refused_call_is_not_made_after_it_has_stopped_needing_an_approval(name):
    outcome, paid = outcome_of(RUNS[name], {"threshold": 500}, "no")
    assert (outcome.error.kind, paid, len(unused(outcome, "no"))) == ("WorkflowChanged", [], 1)


@pytest.mark.parametrize("name", APPROVALS)
def test_an_approval_that_is_no_longer_needed_lets_an_agent_go_on_and_stops_a_graph(name):
    outcome, paid = outcome_of(RUNS[name], {"threshold": 500}, "yes")
    expected = ("dead", [], 1) if name == "graph" else ("done", [300], 0)  # Its review ends first.
    assert (outcome.state, paid, len(unused(outcome, "yes"))) == expected


@pytest.mark.parametrize("answer", ["yes", "no"])
@pytest.mark.parametrize(
    ("name", "change", "paid"),
    [
        *((name, {"threshold": 500}, [300]) for name in OWN_QUESTIONS),
        *((name, {"is_withdrawn": True}, []) for name in (*OWN_QUESTIONS, "graph")),
        ("pydantic-ai", {"tool": "issue_refund"}, []),
        ("pydantic-ai", {"parameter": "amount"}, []),
        ("graph tool's interrupt", {"tool": "issue_refund"}, []),
    ],
)
def test_the_run_stops_and_quotes_the_answer_that_its_code_passed_by(name, change, paid, answer):
    outcome, payments = outcome_of(RUNS[name], change, answer)
    assert (outcome.state, payments, len(unused(outcome, answer))) == ("dead", paid, 1)


@pytest.mark.parametrize("name", ["sdk tool", "pydantic-ai tool", "graph tool", "node"])
def test_a_run_that_passes_by_an_open_question_stops_and_says_so(name):
    outcome, _ = outcome_of(RUNS[name], {"threshold": 500}, None)
    assert "went on without an answer to 'Pay?'" in outcome.warnings[0]
    assert outcome.error.kind == "WorkflowChanged"


@pytest.mark.parametrize(
    ("name", "change"),
    [
        *((name, {"tool": "repay"}) for name in ("sdk", "pydantic-ai", "graph tool's interrupt")),
        *((name, {"parameter": "amount"}) for name in (*APPROVALS, "graph tool's interrupt")),
        ("graph", {"is_withdrawn": True}),
        ("node's interrupt", {"is_withdrawn": True}),
    ],
)
def test_an_approved_call_is_made_once_the_code_is_restored(name, change):
    outcome, paid = outcome_of(RUNS[name], change, "yes", is_restored=True)
    assert (outcome.state, paid) == ("done", [300])
    assert outcome.value == (None if "graph" in name or "node" in name else "paid")


def test_an_earlier_run_is_only_warned_of_an_unused_answer_or_an_ignored_argument():
    with runs_begin_in(13):
        passed_by, _ = outcome_of(graph, {"threshold": 500}, "yes")
        ignored, _ = outcome_of(graph, {"parameter": "amount"}, "yes")
    assert (passed_by.state, len(unused(passed_by, "yes")), ignored.state) == ("done", 1, "done")
    assert "refund with cents, which the tool does not take" in ignored.warnings[0]


@pytest.mark.parametrize(("first", "state"), [("yes", "done"), ("no", "dead")])
def test_a_newer_question_of_the_node_replaces_only_an_approval(first, state):
    amounts, agent = [300], Agent("desk")

    def pay(state):
        interrupt(f"Pay {amounts[0]}?")

    agent.add(chain(pay, saver=MeshSaver()), "claim")
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        task = mesh.client.submit("claim", messages=[])
        for answer in (first, "yes"):
            (question,) = open_questions(mesh)
            amounts[0] = 350
            mesh.answer(question["id"], answer)
            mesh.run(10)
        assert task.outcome(60).state == state


def test_a_node_that_asks_again_for_a_smaller_amount_uses_both_answers():
    paid, agent = [], Agent("desk")

    def pay(state):
        paid.extend(next([each] for each in (300, 200) if interrupt(f"Pay {each}?")))

    agent.add(chain(pay, saver=MeshSaver()), "claim")
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        task = mesh.client.submit("claim", messages=[])
        for answer in ("no", "yes"):
            mesh.answer(open_questions(mesh)[0]["id"], answer)
            mesh.run(10)
        assert (task.outcome(60).warnings, paid) == ((), [200])


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("has_changed", [False, True])
def test_a_replay_knows_whether_a_node_that_has_ended_got_its_answer(has_changed, is_async):
    shop, agent = Shop(), Agent("desk")

    def review(state):
        if shop.threshold < 300:
            interrupt({"question": "Change it first?", "tool": "refund", "args": ARGUMENTS})

    async def review_async(state):
        review(state)

    async def wait(state):
        await current_context().sleep(600)

    tools = ToolNode([StructuredTool.from_function(coroutine=shop.function(), name="refund")])
    steps = chain(review_async if is_async else review, wait, tools, saver=MeshSaver())

    @agent.workflow
    async def claim(ctx: Context) -> None:
        await run_graph(steps, {"messages": [AIMessage("", tool_calls=[CALL])]})

    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        task = mesh.client.submit("claim")
        (question,) = open_questions(mesh)
        shop.threshold += 400 * has_changed
        mesh.answer(question["id"], "no")
        mesh.run(20)
        mesh.kill(*mesh.peers)
        mesh.restart(*mesh.peers)
        outcome = task.outcome(3000)
    if has_changed:
        assert (outcome.error.kind, shop.paid) == ("WorkflowChanged", [])
    else:
        assert (outcome.state, outcome.warnings, shop.paid) == ("done", (), [300])


def test_a_sensitive_answer_is_not_quoted():
    agent, asks = Agent("desk"), [True]

    @agent.workflow
    async def claim(ctx: Context) -> None:
        if asks:
            await ctx.ask("Which PIN?", type=Annotated[str, Sensitive])

    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        task = mesh.client.submit("claim")
        (question,) = open_questions(mesh)
        mesh.run(10)
        asks.clear()
        mesh.answer(question["id"], "4711-0815")
        warnings = " ".join(task.outcome(60).warnings)
    assert "never used the answer to 'Which PIN?'" in warnings
    assert "4711" not in warnings


@pytest.mark.parametrize("has_changed", [False, True])
@pytest.mark.parametrize(("version", "said"), [(13, "people refused a"), (14, "never used the")])
def test_a_strict_turn_makes_no_call_that_its_caller_has_refused(has_changed, version, said):
    shop = Shop()
    talk = Conversation(graph_of(shop, saver=chain(lambda state: None).checkpointer))
    talk.do(invoking({"messages": [AIMessage("", tool_calls=[CALL])]}))
    shop.threshold += 400 * has_changed
    turn = talk.turn(invoking(Command(resume={"decisions": [{"type": "reject"}]})))
    turn.skill.strict, turn.mesh_version = True, version
    for _ in range(2):
        if has_changed:
            with pytest.raises(WorkflowChanged, match=said):
                turn.run()
        else:
            turn.run()
    assert shop.paid == []


def sdk_with_checker():
    checker = agents.Agent(name="checker", model="gpt-4o", instructions="A rule. " * 8000)
    tools = [checker.as_tool("refund", "Checks a claim.")]
    return run_agent(agents.Agent(name="desk", model="gpt-4o-mini", tools=tools), "go")


async def refund(input: str) -> str:
    """Checks a claim."""
    async with current_context().reserve(tokens=100_000):
        return "checked"


def sdk_with_tool():
    tools = [agents.function_tool(refund)]
    return run_agent(agents.Agent(name="desk", model="gpt-4o-mini", tools=tools), "go")


def graph_with_tool():
    message = AIMessage("", tool_calls=[CALL | {"args": {"input": ""}}])
    tools = ToolNode([refund], handle_tool_errors=True)
    return run_graph(chain(tools, saver=MeshSaver()), {"messages": [message]})


def pydantic_with_hook():
    async def excuse(ctx, *, call, tool_def, args, error):
        return "The tool has failed."

    capabilities = [Hooks(tool_execute_error=excuse), MeshDurability()]
    bot = pydantic_ai.Agent(
        "openai:gpt-4o-mini", name="desk", tools=[refund], capabilities=capabilities
    )
    return bot.run("go")


async def pay_in_advance() -> None:
    await current_context().spend(tokens=100_000)


def desk_of(run, **options):
    agent = Agent("desk")

    @agent.skill
    async def check() -> str:
        return await refund("")

    @agent.workflow(**options)
    async def claim(ctx: Context) -> str:
        await ctx.step(pay_in_advance)
        result = await run()
        await ctx.sleep(600)
        if isinstance(result, dict):
            return result["messages"][-1].content
        return getattr(result, "output", None) or result.final_output

    def answer(it):
        if it.model == "gpt-4o":
            return "checked"
        return it.results[-1] if it.results else ToolCall("refund", {"input": "a"})

    return LocalMesh(peers=1, agents=agent, model=ScriptedModel(answer), seed=1)


def sdk_with_child(**options):
    async def refund(input: str) -> str:
        """Checks a claim."""
        return await current_context().options(**options).call("check")

    tools = [agents.function_tool(refund)]
    return run_agent(agents.Agent(name="desk", model="gpt-4o-mini", tools=tools), "go")


@pytest.mark.parametrize(
    "run", [sdk_with_checker, sdk_with_tool, sdk_with_child, graph_with_tool, pydantic_with_hook]
)
def test_a_run_whose_budget_is_spent_in_a_tool_fails_and_goes_on_with_a_larger_one(run):
    with desk_of(run) as mesh:
        task = mesh.client.options(budget={"tokens": 150_000}).submit("claim")
        assert task.outcome(900).error.kind == "BudgetExceeded"
        mesh.client.redrive(task.id, raise_budget=True)
        outcome = mesh.client.handle(task.id).outcome(900)
    assert (outcome.state, outcome.value, outcome.incomplete) == ("done", "checked", False)


@pytest.mark.parametrize(
    ("run", "strict"),
    [
        (sdk_with_checker, False),
        (graph_with_tool, False),
        (lambda: sdk_with_child(budget={"tokens": 10}), None),
    ],
)
def test_a_run_that_goes_on_without_a_tool_is_incomplete_also_after_a_replay(run, strict):
    with desk_of(run, strict=strict) as mesh:
        outcome = mesh.client.options(budget={"tokens": 150_000}).submit("claim").outcome(900)
    assert (outcome.state, outcome.incomplete) == ("done", True)
    assert ["because the budget was spent" in each for each in outcome.warnings] == [True]


async def look_up(input: str) -> str:
    """Looks a claim up."""
    return await current_context().call("archive")


def sdk_that_looks_up():
    tools = [agents.function_tool(look_up)]
    return run_agent(agents.Agent(name="desk", model="gpt-4o-mini", tools=tools), "go")


def graph_that_looks_up():
    message = AIMessage("", tool_calls=[CALL | {"name": "look_up", "args": {"input": ""}}])
    return run_graph(chain(ToolNode([look_up]), saver=MeshSaver()), {"messages": [message]})


def pydantic_that_looks_up():
    how = {"tools": [look_up], "capabilities": [MeshDurability()]}
    return pydantic_ai.Agent("openai:gpt-4o-mini", name="desk", **how).run("go")


@pytest.mark.parametrize("run", [sdk_that_looks_up, graph_that_looks_up, pydantic_that_looks_up])
def test_the_gap_of_a_call_in_a_tool_reaches_the_run_also_after_a_replay(run):
    agent = Agent("desk")

    @agent.skill
    async def archive(ctx: Context) -> str:
        ctx.missing.append("last year")
        return "found"

    @agent.workflow
    async def claim(ctx: Context) -> list:
        await run()
        await ctx.sleep(600)
        return [ctx.attempt > 1, *[gap.missing for gap in ctx.gaps]]

    model = ScriptedModel(lambda it: "done" if it.results else ToolCall("look_up", {"input": "a"}))
    with LocalMesh(peers=1, agents=agent, model=model, seed=1) as mesh:
        outcome = mesh.client.submit("claim").outcome(900)
    assert (outcome.value, outcome.incomplete) == ([True, "last year"], True)
