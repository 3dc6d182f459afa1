"""Graphs of LangGraph, replayed; and its own suite for checkpointers."""

import asyncio
import base64
import itertools
import json
from typing import Annotated, TypedDict

import msgpack
import pytest
from langchain_core.language_models import BaseChatModel, GenericFakeChatModel
from langchain_core.messages import AIMessage
from langchain_core.outputs import ChatGeneration, ChatResult
from langgraph.channels import DeltaChannel
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.func import entrypoint, task
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import interrupt

import mesh
from mesh.agent import Refused, current_context
from mesh.agent.context.spending import Spending
from mesh.agent.masking.redaction import Redactor
from mesh.core.schemas import compile_schema
from mesh.integrations.langgraph import MeshSaver, run_graph
from tests.support.frameworks.attempts import AWAY, Workflow
from tests.support.frameworks.graphs import (
    Named,
    State,
    Unnamed,
    as_subgraph,
    asks_twice,
    beside,
    workflow_of,
)


def test_the_saver_conforms_and_a_later_attempt_reads_the_same():
    written = []

    @checkpointer_test(name="MeshSaver")
    async def savers():
        saver = MeshSaver()
        with saver.opened():
            yield saver
            written.append([each async for each in saver.alist(None)])

    async def read(ctx: mesh.Context):
        saver, found = MeshSaver(), []
        for _ in written:
            with saver.opened():
                found.append([each async for each in saver.alist(None)])
        return found

    workflow = Workflow(lambda ctx: validate(savers))
    results = workflow.run().results.values()
    assert [(each.passed, each.failures) for each in results] == [(True, [])] * 8
    workflow.become(read)
    assert workflow.run() == written


def invoked_in_a_thread(node):
    inner = as_subgraph(node)
    return lambda state: inner.invoke(state)


@pytest.mark.parametrize("wrap", [lambda node: node, as_subgraph, invoked_in_a_thread])
def test_each_answer_goes_to_its_interrupt_wherever_the_run_is_lost(wrap):
    graph = beside(wrap(asks_twice), lambda state: {"said": [interrupt("third")]})
    for value in workflow_of(graph).finish_from_each_step(lambda text, about: text.upper()):
        assert value == {"said": ["FIRST", "SECOND", "THIRD"]}


@pytest.mark.parametrize("answer", [False, None, {}])
def test_an_empty_answer_is_an_answer(answer):
    workflow = workflow_of(beside(lambda state: {"said": [interrupt(7)]}))
    assert workflow.finish(lambda *_: answer) == {"said": [answer]}


@pytest.mark.parametrize(("rest", "shown"), [({"sum": 5}, {"sum": 5}), ({}, None)])
def test_a_question_is_about_the_rest_of_its_interrupt(rest, shown):
    graph = beside(lambda state: {"said": [interrupt({"question": "Pay?", **rest})]})
    assert workflow_of(graph).finish(lambda *asked: list(asked)) == {"said": [["Pay?", shown]]}


def test_a_truth_value_that_comes_as_text_is_no_answer():
    workflow = workflow_of(beside(lambda state: {"said": [bool(interrupt("Transfer it?"))]}))
    assert workflow.run() is AWAY
    (question,) = workflow.questions().values()
    check = compile_schema(question.schema)
    assert all(map(check, ("false", "False")))
    assert not any(map(check, (False, True, None, "reworded", {"action": "approve"})))


def test_what_is_approved_is_what_the_model_said_before():
    model = GenericFakeChatModel(messages=(f"draft {n}" for n in itertools.count()))

    def write(state):
        draft = model.invoke("write").content
        return {"said": [draft, interrupt(draft, response_schema=bool)]}

    workflow = workflow_of(beside(write))
    assert workflow.run() is AWAY
    (question,) = workflow.questions().values()
    assert (question.text, question.schema) == ("draft 0", b'{"type":"boolean"}')
    assert workflow.finish(lambda *_: True) == {"said": ["draft 0", True]}


class Echo(BaseChatModel):
    """Answers with the settings of its request."""

    tone: str = ""
    asked: list = []  # noqa: RUF012  # pydantic copies it
    _llm_type = "echo"

    @property
    def _identifying_params(self):
        return {"tone": self.tone}

    def _generate(self, messages, stop=None, run_manager=None, **named):
        self.asked.append(text := f"{self.tone} {stop} {named}")
        return ChatResult(generations=[ChatGeneration(message=AIMessage(text))])


@pytest.mark.parametrize(
    "make",
    [
        lambda name: Echo().bind(tools=[name]),
        lambda name: Echo().bind(response_format={"title": name}),
        lambda name: Echo().bind(stop=[name]),
        lambda name: Echo(tone=name),
    ],
)
def test_requests_with_equal_messages_keep_their_answers_in_any_order(make):
    names = ["title", "body"]

    def node(state):
        names.reverse()
        said = {name: make(name).invoke("an article").content for name in names}
        interrupt("Publish?")
        return {"said": [name in text for name, text in said.items()]}

    assert workflow_of(beside(node)).finish(lambda *_: True) == {"said": [True, True]}


def test_a_node_that_runs_again_in_the_same_attempt_does_not_pay_again():
    model = Echo()
    graph = beside(lambda state: {"said": [interrupt(model.invoke("write").content)]})

    async def answer():
        while not workflow.questions():  # noqa: ASYNC110
            await asyncio.sleep(0)
        workflow.end(*workflow.questions(), "yes")
        await has_ended.wait()

    async def run():
        state = await run_graph(graph, {"said": []})
        has_ended.set()
        return state

    has_ended = asyncio.Event()
    workflow = Workflow(lambda ctx: ctx.gather(run(), answer()))
    assert workflow.run()[0] == {"said": ["yes"]}
    assert len(model.asked) == 1


@pytest.mark.parametrize("depends", ["question", "step", "nothing, but the error may pass"])
def test_a_retry_keeps_an_answer_that_something_depends_on(depends):
    model = GenericFakeChatModel(messages=(f"draft {n}" for n in itertools.count()))
    failures = [ConnectionError() if depends.startswith("nothing") else RuntimeError()]

    async def node(state):
        draft = (await model.ainvoke("write")).content
        if depends == "question":
            interrupt("Send it?")
        elif depends == "step":
            await current_context().step(len, draft)
        if failures:
            raise failures.pop()
        return {"said": [draft]}

    workflow = workflow_of(beside(node))
    with pytest.raises(type(failures[0])):
        workflow.finish(lambda *_: True)
    assert workflow.run() == {"said": ["draft 0"]}


def test_an_error_of_a_node_that_the_handler_acted_on_is_replayed_without_the_node():
    failures = [FileNotFoundError(2, "gone", "a.txt")]

    def node(state):
        if failures:
            raise failures.pop()

    async def body(ctx):
        try:
            return await run_graph(beside(node), {"said": []})
        except FileNotFoundError as error:
            await ctx.now()
            return error.filename

    workflow = Workflow(body)
    assert workflow.run() == workflow.run() == "a.txt"


def test_a_model_whose_answers_cannot_be_limited_is_refused_under_a_budget(monkeypatch):
    monkeypatch.setattr(Spending, "budget", {"tokens": 4000})
    with pytest.raises(Refused, match="Echo has no known setting for the length"):
        workflow_of(beside(lambda state: Echo().invoke("go"))).run()


@pytest.mark.parametrize("checkpointer", [MeshSaver(), None])
def test_the_skill_lists_the_inputs_of_its_graph_and_refuses_none(checkpointer):
    class Inputs(MessagesState):
        topic: str
        named: Named
        odd: asyncio.Lock

    builder = StateGraph(Inputs).add_node("node", lambda state: None).add_edge(START, "node")
    agent = mesh.Agent("a")
    agent.add(builder.compile(checkpointer=checkpointer), "graph")
    (skill,) = agent.skills.values()
    inputs = json.loads(skill.signature.input_schema)["properties"]
    assert list(inputs) == ["messages", "topic", "named", "odd"]
    assert inputs["topic"]["anyOf"][0] == {"type": "string"}
    assert inputs["messages"]["anyOf"][0]["type"] == "array"
    check = compile_schema(skill.signature.input_schema.encode())
    assert not any(map(check, [{}, {"messages": "hi", "topic": None, "named": 1, "other": 2}]))


def test_nodes_side_by_side_call_skills():
    def calling(text):
        async def node(state):
            return {"said": [await current_context().call("upper", text=text)]}

        return node

    workflow = workflow_of(beside(calling("a"), calling("b")), upper=lambda text: text.upper())
    for value in workflow.finish_from_each_step(None):
        assert value == {"said": ["A", "B"]}


def test_the_next_attempt_runs_only_the_node_that_failed():
    ran = []

    def first(state):
        ran.append("first")

    def second(state):
        ran.append("second")
        return {"said": [1 / (len(ran) - 2)]}

    builder = StateGraph(State).add_sequence([first, second]).add_edge(START, "first")
    workflow = workflow_of(builder.compile(checkpointer=MeshSaver()))
    with pytest.raises(ZeroDivisionError):
        workflow.run()
    assert workflow.run() == {"said": [1]}
    assert ran == ["first", "second", "second"]


def test_tasks_of_an_entrypoint_run_once_and_each_run_has_its_thread():
    ran = []

    @task
    def double(number):
        ran.append(number)
        return 2 * number

    @entrypoint(checkpointer=MeshSaver())
    def flow(number, *, previous=None):
        return [double(number).result(), interrupt("more?"), previous]

    workflow = Workflow(lambda ctx: ctx.gather(run_graph(flow, 1), run_graph(flow, 2)))
    assert workflow.finish(lambda *_: "no") == [[2, "no", None], [4, "no", None]]
    assert sorted(ran) == [1, 2]


def test_a_delta_channel_is_rebuilt_from_its_writes():
    class Long(TypedDict):
        said: Annotated[list, DeltaChannel(lambda said, writes: [*itertools.chain(said, *writes)])]

    nodes = [("a", lambda state: {"said": ["a"]}), ("b", asks_twice)]
    builder = StateGraph(Long).add_sequence(nodes).add_edge(START, "a")
    workflow = workflow_of(builder.compile(checkpointer=MeshSaver()))
    for value in workflow.finish_from_each_step(lambda text, about: text):
        assert value == {"said": ["a", "first", "second"]}


def test_only_types_that_are_named_are_built():
    update = {"named": Named("a"), "said": [Unnamed("b")]}
    with pytest.raises(Refused, match=r"Unnamed.*MeshSaver\(types="):
        workflow_of(beside(lambda state: update)).run()
    graph = beside(lambda state: update, checkpointer=MeshSaver(types=[Unnamed]))
    assert workflow_of(graph).run() == update


def test_a_record_that_names_a_function_does_not_call_it(tmp_path):
    workflow = workflow_of(beside(lambda state: None))
    workflow.run()
    call = msgpack.ExtType(0, msgpack.packb(["os", "mkdir", str(tmp_path / "made")]))
    workflow.end(workflow.ended[0], base64.b64encode(msgpack.packb([call])).decode())
    with pytest.raises(Refused, match=r"os\.mkdir"):
        workflow.run()
    assert not (tmp_path / "made").exists()


def test_a_secret_in_the_state_is_not_written_down(monkeypatch):
    redactor = Redactor()
    redactor.keep_out("sk-of-this-test", "key")
    monkeypatch.setattr("mesh.integrations.langgraph.records.redactor", redactor)
    with pytest.raises(Refused, match="secret key"):
        workflow_of(beside(lambda state: {"said": ["sk-of-this-test"]})).run()


def test_a_node_may_ask_a_model_on_a_loop_of_its_own():
    model = GenericFakeChatModel(messages=iter(["fine"]))
    graph = beside(lambda state: {"said": [asyncio.run(model.ainvoke("go")).content]})
    assert workflow_of(graph).run() == {"said": ["fine"]}


def test_the_newest_checkpoint_is_the_last_written_whatever_the_clocks_said():
    async def body(ctx):
        saver, config = MeshSaver(), {"configurable": {"thread_id": "t"}}
        with saver.opened():
            for each in ("2", "1"):
                await saver.aput(config, {**empty_checkpoint(), "id": each}, {}, {})
            return (await saver.aget(config))["id"]

    assert Workflow(body).run() == "1"


def test_what_cannot_be_kept_is_refused_with_what_to_do():
    with pytest.raises(Refused, match="checkpointer=MeshSaver"):
        workflow_of(as_subgraph(asks_twice)).run()
    with pytest.raises(Refused, match=r"call `interrupt\(\)`"):
        mesh.Agent("a").add(beside(asks_twice, interrupt_before=["node0"]))
    with pytest.raises(Refused, match=r"agent\.add"):
        asyncio.run(run_graph(beside(asks_twice), {}))
    with pytest.raises(Refused, match="run_graph"):
        beside(asks_twice).invoke({}, {"configurable": {"thread_id": "t"}})
    with pytest.raises(Refused, match="checkpoint could not be saved"):
        workflow_of(beside(lambda state: {"said": [bytes(9 << 20)]})).run()


def test_a_graph_without_the_saver_stays_a_plain_skill():
    agent = mesh.Agent("a")
    agent.add(as_subgraph(asks_twice), "plain")
    agent.add(beside(asks_twice), "kept")
    assert [skill.is_workflow for skill in agent.skills.values()] == [False, True]
