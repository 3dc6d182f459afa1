"""A scripted model serves our client and the three frameworks, which survive its faults."""

import gc
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from importlib.util import find_spec

import agents
import anthropic
import openai
import pydantic_ai
import pytest
from langchain_anthropic import ChatAnthropic
from langchain_core.messages import AIMessage
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import RetryPolicy
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.openai import OpenAIProvider

from mesh import Agent, Context
from mesh.integrations.langgraph import MeshSaver, run_graph, stream_graph
from mesh.integrations.openai_agents import run_agent, run_agent_streamed
from mesh.integrations.pydantic_ai import MeshDurability
from mesh.models import Model
from mesh.testing import LocalMesh, NotRecorded, ScriptedModel, ToolCall, explore
from mesh.testing.explorer.plans import Aimed, Plan, Point
from mesh.testing.scripted_model import MODEL_FAULTS

CLIENT = {"base_url": "http://127.0.0.1:0/v1", "api_key": "none"}
own = Model("m", url=CLIENT["base_url"])
desk = Agent("desk")
refunds = []


@dataclass
class Verdict:
    is_fair: bool


@desk.workflow(strict=True)
async def judge(ctx: Context) -> bool:
    return (await own.ask("Is it fair?", type=Verdict)).is_fair


@desk.skill
async def echo(prompt: str) -> list[str]:
    return [part async for part in own.stream(prompt)]


def refund(cents: int) -> str:
    """Pays money back."""
    refunds.append(cents)
    return "paid"


def script(request):
    return f"It is {request.results[0]}." if request.results else ToolCall("refund", {"cents": 5})


def pydantic_model(api):
    if api == "anthropic":
        return AnthropicModel("m", provider=AnthropicProvider(**CLIENT))
    if api == "gemini":
        provider = import_module("pydantic_ai.providers.google").GoogleProvider(**CLIENT)
        return import_module("pydantic_ai.models.google").GoogleModel("m", provider=provider)
    kind = OpenAIChatModel if api == "chat" else OpenAIResponsesModel
    return kind("m", provider=OpenAIProvider(**CLIENT))


def with_pydantic_ai(api):
    durable = [MeshDurability()]
    bot = pydantic_ai.Agent(pydantic_model(api), name="bot", tools=[refund], capabilities=durable)

    async def whole():
        return (await bot.run("go")).output

    async def streamed():
        async with bot.run_stream("go") as result:
            return "".join([part async for part in result.stream_text(delta=True)])

    return whole, streamed


def with_openai_agents(api):
    agents.set_tracing_disabled(True)
    kind = agents.OpenAIChatCompletionsModel if api == "chat" else agents.OpenAIResponsesModel
    tool = agents.function_tool(refund)
    bot = agents.Agent("bot", model=kind("m", openai.AsyncOpenAI(**CLIENT)), tools=[tool])

    async def whole():
        return (await run_agent(bot, "go")).final_output

    async def streamed():
        result = run_agent_streamed(bot, "go")
        async for _ in result.stream_events():
            pass
        return result.final_output

    return whole, streamed


def with_langgraph(api):
    kind = ChatOpenAI if api == "chat" else partial(ChatAnthropic, max_tokens=100)
    model = kind(model="m", **CLIENT).bind_tools([refund])

    def think(state):
        return {"messages": model.invoke(state["messages"])}

    builder = StateGraph(MessagesState).add_node(think).add_node(ToolNode([refund]))
    builder.add_edge(START, "think").add_conditional_edges("think", tools_condition)
    graph = builder.add_edge("tools", "think").compile(checkpointer=MeshSaver())

    async def whole():
        return (await run_graph(graph, {"messages": ["go"]}))["messages"][-1].text

    async def streamed():
        tokens = stream_graph(graph, {"messages": ["go"]}, stream_mode="messages")
        return "".join([each.text async for each, _ in tokens if isinstance(each, AIMessage)])

    return whole, streamed


def refunding(build, api, *, is_streamed=False):
    """Returns the subject of a test that a framework's agent refunds once."""
    agent, work = Agent("clerks"), build(api)[is_streamed]

    @agent.workflow(strict=True)
    async def clerk(ctx: Context) -> str:
        return str(await work())

    @explore(agents=agent, model=ScriptedModel(script), peers=1, also="error")
    def test(mesh):
        refunds.clear()
        assert mesh.client.call(clerk) == "It is paid."
        assert refunds == [5]

    return test.explored.subject


@pytest.fixture(autouse=True)
def _what_a_crashed_attempt_leaves_behind_fails_its_own_test():
    yield
    gc.collect()


def survives_model_faults(subject):
    calm = subject.run(Plan(1))
    assert calm.trouble is None, "\n".join(calm.story)
    aimed = [each for each in calm.possible if each.point.kind == "model" and each.point.nth == 1]
    assert {each.fault for each in aimed} >= {"rate-limit", "outage", "slow-answer", "cut-off"}
    for each in aimed:
        run = subject.run(Plan(1, (each,)))
        assert (run.struck, run.trouble) == ((each,), None), "\n".join(run.story)
    return calm


@pytest.mark.parametrize("is_streamed", [False, True])
@pytest.mark.parametrize(
    ("build", "api"),
    [
        *((with_pydantic_ai, api) for api in ("chat", "responses", "anthropic", "gemini")),
        *((with_openai_agents, api) for api in ("chat", "responses")),
        *((with_langgraph, api) for api in ("chat", "anthropic")),
    ],
)
def test_a_framework_survives_its_models_faults(build, api, is_streamed):
    if api == "gemini" and find_spec("langchain_google_genai") is None:
        pytest.skip("only `make newest` has Gemini's client")
    survives_model_faults(refunding(build, api, is_streamed=is_streamed))


@pytest.mark.parametrize("build", [with_pydantic_ai, with_openai_agents, with_langgraph])
def test_faults_strike_a_frameworks_tool_and_the_story_has_its_name_and_line(build):
    subject = refunding(build, "chat")
    possible = subject.run(Plan(1)).possible
    assert not [each for each in possible if each.point.kind == "record" and "refund" in str(each)]
    runs = {a.fault: subject.run(Plan(1, (a,))) for a in possible if a.point.kind == "tool"}
    assert runs.pop("crash-after").causes == [
        f"the tool `refund` in `clerk` (test_scripted_model.py:{refund.__code__.co_firstlineno}) "
        "ran, its peer died before that was recorded, and it ran again"
    ]
    # The error fails the run, is shown to the model, or has the run tried again.
    effects = {with_pydantic_ai: "ConnectionError", with_openai_agents: "An error occurred"}
    assert effects.get(build, "[5, 5]") in runs.pop("error").trouble.text
    survived = {fault for fault, run in runs.items() if run.struck and not run.trouble}
    late = {"delay", "stretch", "stall-before", "stall-after"}
    assert survived == {"crash-before", "replay", "restart", *late}


def test_faults_strike_a_graphs_node_and_meet_its_retry_policy():
    def pay(state):
        refund(5)

    builder = StateGraph(MessagesState).add_node(pay, retry_policy=RetryPolicy())
    agent = Agent("clerks")
    agent.add(builder.add_edge(START, "pay").compile(checkpointer=MeshSaver()), name="clerk")

    @explore(agents=agent, peers=1)
    def test(mesh):
        refunds.clear()
        mesh.client.call("clerk", messages=["go"])
        assert refunds == [5]

    for fault in ("crash-after", "error"):
        run = test.explored.subject.run(Plan(1, (Aimed(fault, Point("clerk", "node", "pay", 1)),)))
        assert "[5, 5]" in run.trouble.text
        assert run.causes[0].startswith("the node `pay` in `clerk` (test_scripted_model.py:")


def test_a_scripted_model_stands_in_for_the_local_model():
    agent = Agent("guide")

    @agent.skill
    async def greet() -> str:
        return await Model("nobody/nothing").ask("Hi")

    with LocalMesh(peers=1, agents=agent, model=ScriptedModel("Hello")) as mesh:
        assert mesh.client.call(greet) == "Hello"


def test_our_client_survives_them_and_garbage_comes_only_on_request():
    @explore(agents=desk, model=ScriptedModel({"fair": Verdict(True), "": "Hello there"}), peers=1)
    def test(mesh):
        assert mesh.client.call(judge)
        assert mesh.client.call(echo, prompt="Hi") == ["Hello th", "ere"]

    survives_model_faults(test.explored.subject)
    garbage = Aimed("garbage", Point("echo", "model", "m", 1))
    assert "Certainl" in test.explored.subject.run(Plan(1, (garbage,))).trouble.text


@pytest.mark.parametrize(
    ("fault", "least_s", "answers"),
    [("rate-limit", 22, 1), ("outage", 22, 1), ("slow-answer", 22, 1), ("cut-off", 4, 2)],
)
def test_a_fault_by_hand_takes_virtual_time(fault, least_s, answers):
    model = ScriptedModel({"": Verdict(True)}, takes=2)
    with LocalMesh(peers=1, agents=desk, model=model, seed=1) as mesh:
        model.fail(fault, 20)
        assert mesh.client.call(judge)
        assert mesh.now >= least_s
    assert len(model.requests) == answers


@pytest.mark.parametrize("answer", ["A text of some length", ToolCall("refund", {"cents": 5})])
def test_openais_client_assembles_both_kinds_of_stream(answer):
    expected = answer if isinstance(answer, str) else '{"cents": 5}'
    model = ScriptedModel(lambda request: answer)
    with LocalMesh(peers=1, agents=desk, model=model), openai.OpenAI(**CLIENT) as client:
        with client.responses.stream(model="m", input="go") as stream:
            assert "".join(getattr(event, "delta", "") for event in stream) == expected
        with client.chat.completions.stream(model="m", messages=[]) as stream:
            assert expected in str(stream.get_final_completion())


def test_a_gap_in_the_script_fails_the_test_instead_of_being_retried():
    with (
        pytest.raises(NotRecorded, match="no answer to 'Hi'"),
        LocalMesh(peers=1, agents=desk, model=ScriptedModel({"Bye": "Bye"})) as mesh,
    ):
        mesh.client.call(echo, prompt="Hi")


def test_the_tests_own_outage_lasts_for_as_long_as_the_test_counts():
    @explore(agents=desk, model=ScriptedModel({"": Verdict(True)}), peers=1)
    def test(mesh):
        mesh.model.fail("outage", 10)
        handle = mesh.client.submit(judge)
        for _ in range(2):
            mesh.run(4)
            assert not mesh.model.requests
        assert handle.result()

    subject = test.explored.subject
    aimed = [each for each in subject.run(Plan(1)).possible if each.point.nth == 1]
    assert not {each.fault for each in aimed} & set(MODEL_FAULTS)
    for fault in ("stall-before", "restart"):
        run = subject.run(Plan(1, (next(each for each in aimed if each.fault == fault),)))
        assert (len(run.struck), run.trouble, run.is_void) == (1, None, False)


def test_a_task_that_fails_in_a_prolonged_outage_is_not_accused():
    @explore(agents=desk, model=ScriptedModel("Hello"), peers=1)
    def test(mesh):
        mesh.model.fail("outage", 0.3)
        handle = mesh.client.submit(echo, prompt="Hi")
        mesh.run(0.1)
        assert handle.result() == ["Hello"]

    assert not test.explored.subject.run(Plan(1)).trouble
    stall = Aimed("stall-before", Point("echo", "handler", "", 1))
    assert test.explored.subject.run(Plan(1, (stall,))).is_void


def test_an_answer_ends_at_the_requests_limit_of_tokens():
    model = ScriptedModel({"tool": ToolCall("refund", {"cents": 5}), "": "abcd" * 3})
    with (
        LocalMesh(peers=1, agents=desk, model=model),
        openai.OpenAI(**CLIENT) as client,
        anthropic.Anthropic(**CLIENT) as claude,
    ):

        def chat(prompt, **limit):
            messages = [{"role": "user", "content": prompt}]
            [choice] = client.chat.completions.create(model="m", messages=messages, **limit).choices
            return choice.message.content, choice.finish_reason

        assert chat("go", max_tokens=3) == ("abcd" * 3, "stop")
        assert chat("go", max_completion_tokens=2) == ("abcd" * 2, "length")
        assert chat("tool", max_tokens=2) == ("", "length")
        *_, last = client.responses.create(model="m", input="go", max_output_tokens=1, stream=True)
        assert (last.type, last.response.output_text) == ("response.incomplete", "abcd")
        with claude.messages.stream(model="m", messages=[], max_tokens=1) as stream:
            said = stream.get_final_message()
        assert (said.content[0].text, said.stop_reason) == ("abcd", "max_tokens")
        assert said.usage.output_tokens == 1
