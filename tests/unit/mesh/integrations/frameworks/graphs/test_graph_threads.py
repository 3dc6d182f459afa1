"""LangGraph threads in an actor's memory, compared with LangGraph's own in-memory checkpointer."""

import asyncio
import itertools
from typing import Annotated, TypedDict

import pytest
from langchain_core.language_models import BaseChatModel
from langchain_core.language_models.chat_models import generate_from_stream
from langchain_core.messages import AIMessage, AIMessageChunk, BaseMessage, RemoveMessage
from langchain_core.outputs import ChatGenerationChunk
from langgraph.channels import DeltaChannel
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_stream_writer
from langgraph.func import entrypoint
from langgraph.prebuilt import ToolNode
from langgraph.types import Command, Interrupt, interrupt

import mesh
from mesh.agent import Refused, current_context
from mesh.integrations.langgraph import MeshSaver, run_graph, stream_graph
from mesh.integrations.langgraph.threads.actor_memory import OwnMemory
from tests.support.frameworks.attempts import AWAY
from tests.support.frameworks.graph_threads import (
    CONFIG,
    SAVER,
    Conversation,
    chain,
    invoking,
    listed,
    streaming,
)
from tests.support.frameworks.graphs import Named, Unnamed, asks_twice, beside
from tests.support.frameworks.turns import Turn


class Counting(BaseChatModel):
    """Says how many messages it was given, and raises its `errors` after the first word."""

    asked: list = []  # noqa: RUF012  # pydantic copies it
    errors: list = []  # noqa: RUF012
    _llm_type = "counting"

    def _stream(self, messages, *_, **__):
        self.asked.append(len(messages))
        yield ChatGenerationChunk(message=AIMessageChunk("got "))
        if self.errors:
            raise self.errors.pop()
        yield ChatGenerationChunk(message=AIMessageChunk(str(len(messages))))

    def _generate(self, messages, *_, **__):
        return generate_from_stream(self._stream(messages))

    def reply(self, state):
        get_stream_writer()("thinking")
        return {"messages": [self.invoke(state["messages"])]}


def simple(value):
    """Leaves out the ids and times that differ between two runs."""
    match value:
        case BaseMessage():
            return value.type, value.content
        case Interrupt():
            return "interrupt", value.value
        case {"langgraph_node": node}:
            return node
        case dict():
            return {key: simple(each) for key, each in value.items()}
        case list() | tuple():
            return [simple(each) for each in value]
    return value.partition(":")[0] if isinstance(value, str) else value


async def history(graph, **which):
    states = graph.aget_state_history(CONFIG, **which)
    return [(each.values, each.next, each.metadata["step"]) async for each in states]


def compare(build, *actions, lost=1):
    """Each action is a turn. The one at the index `lost` is lost after each of its steps."""
    theirs, ours = build(InMemorySaver()), Conversation(build(SAVER))
    for index, action in enumerate(actions):
        expected, turn = simple(asyncio.run(action(theirs))), ours.turn(action)
        found = turn.finish_from_each_step(None) if index == lost else [turn.run(), turn.run()]
        for each in found:
            assert simple(each) == expected


def chatbot(saver):
    return chain(Counting().reply, saver=saver)


def test_a_thread_goes_on_in_the_next_call_wherever_that_is_lost():
    async def pages(graph):
        before = (await graph.aget_state(CONFIG)).parent_config
        inputs = await history(graph, filter={"source": "input"})
        return [await history(graph), await history(graph, before=before, limit=2), inputs]

    compare(chatbot, invoking({"messages": "a" * 3000}), invoking({"messages": "b"}), pages)


@pytest.mark.parametrize("version", ["v1", "v2"])
def test_a_stream_has_each_chunk_once_wherever_it_is_lost(version):
    modes = ["messages", "updates", "values", "custom"]
    action = streaming({"messages": "a"}, stream_mode=modes, version=version)
    compare(chatbot, action, action, lost=1 if version == "v1" else None)


def test_the_tokens_of_a_subgraph_are_streamed_once_wherever_it_is_lost():
    action = streaming({"messages": "a"}, stream_mode=["messages", "updates"], subgraphs=True)
    compare(lambda saver: chain(chatbot(None), saver=saver), action, lost=0)


def test_a_stream_that_is_lost_twice_keeps_its_order():
    def consult() -> str:
        """Asks a subgraph."""
        get_stream_writer()("consulting")
        return chatbot(None).invoke({"messages": "b"})["messages"][-1].content

    input = {"messages": AIMessage("", tool_calls=[{"name": "consult", "args": {}, "id": "1"}])}
    action = streaming(input, stream_mode=["messages", "custom"], subgraphs=True)
    expected = simple(asyncio.run(action(chain(ToolNode([consult]), saver=InMemorySaver()))))
    turn = Conversation(chain(ToolNode([consult]))).turn(action)
    turn.run()
    turn.cut(1 + [each.label for each in turn.history()].index("Counting.request"))
    for chunks in turn.finish_from_each_step(None):
        assert simple(chunks) == expected


def test_nodes_side_by_side_stream_each_token_once_wherever_the_run_is_lost():
    async def node(state):
        await Counting().ainvoke("a")

    action = streaming({"said": []}, stream_mode="messages")
    turn = Conversation(beside(node, node, checkpointer=SAVER)).turn(action)
    for chunks in turn.finish_from_each_step(None):
        for name in ("node0", "node1"):
            assert "".join(text for (_, text), of in simple(chunks) if of == name) == "got 1"


def test_the_modes_for_debugging_are_streamed():
    async def modes(graph):
        action = streaming({"messages": "a"}, stream_mode=["tasks", "checkpoints", "debug"])
        return [mode for mode, _ in await action(graph)]

    compare(chatbot, modes)


@pytest.mark.parametrize("saver", [SAVER, MeshSaver()], ids=["actor", "run"])
def test_the_tokens_before_a_question_are_neither_streamed_nor_paid_for_again(saver):
    def node(state):
        return {"messages": [model.invoke("draft"), AIMessage(interrupt("Send it?"))]}

    graph, model = chain(node, saver=saver), Counting()
    turn = Turn(lambda ctx: listed(stream_graph(graph, {"messages": []}, stream_mode="messages")))
    turn.finish(lambda *_: "!")
    assert model.asked == [1]
    for chunks in turn.finish_from_each_step(lambda *_: "!"):
        assert "".join(each.content for each, _ in chunks) == "got 1!"


def test_an_answer_that_breaks_off_is_taken_back():
    talk = Conversation(chain(Counting(errors=[ConnectionError()]).reply))
    turn = talk.turn(streaming({"messages": "a"}, stream_mode="messages"))
    with pytest.raises(ConnectionError):
        turn.run()
    assert "".join(each.content for each, _ in turn.run()) == "got 1"


def test_the_chunks_before_an_error_that_was_caught_are_replayed():
    async def action(graph):
        seen = []
        try:
            async for each in graph.astream({"messages": "a"}, stream_mode="custom"):
                seen += [each]
        except ZeroDivisionError:
            return seen, (await graph.aget_state(CONFIG)).next

    turn = Conversation(chain(Counting().reply, lambda state: 1 / 0)).turn(action)
    assert turn.run() == turn.run() == (["thinking"], ("node1",))


def test_a_chunk_that_cannot_be_recorded_fails_the_run():
    talk = Conversation(chain(lambda state: get_stream_writer()(Unnamed("a"))))
    with pytest.raises(Refused, match="Unnamed"):
        talk.do(streaming({"messages": "a"}, stream_mode="custom"))


@pytest.mark.parametrize("inner", [None, True])
def test_later_calls_resume_interrupts(inner):
    async def waiting(graph):
        state = await graph.aget_state(CONFIG)
        return state.next, state.interrupts

    compare(
        lambda saver: beside(beside(asks_twice, checkpointer=inner), checkpointer=saver),
        invoking({"said": ["hi"]}),
        invoking(Command(resume="A", update={"said": ["also"]})),
        waiting,
        streaming(Command(resume=False)),
        invoking({"said": ["again"]}),
        invoking(Command(resume="C")),
        invoking(Command(resume="D")),
    )


def test_an_answer_that_was_refused_does_not_reach_a_later_interrupt_in_a_replay():
    async def answer_or_begin(graph):
        try:
            return await graph.ainvoke(Command(resume="yes"))
        except Refused as error:
            return await graph.ainvoke({"said": [error.kind]})

    turn = Conversation(beside(asks_twice, checkpointer=SAVER)).turn(answer_or_begin)
    expected = {"said": ["InvalidAnswer"], "__interrupt__": [("interrupt", "first")]}
    for output in turn.finish_from_each_step(None):
        assert simple(output) == expected


def test_a_failed_node_is_retried_without_adding_the_input_again():
    async def action(graph):
        await graph.ainvoke({"messages": "a"})
        return simple((await graph.aget_state(CONFIG)).values["messages"])

    divisors = [1, 0]
    turn = Conversation(chain(lambda state: {"messages": str(1 // divisors.pop())})).turn(action)
    with pytest.raises(ZeroDivisionError):
        turn.run()
    assert turn.run() == turn.run() == [("human", "a"), ("human", "1")]


def test_a_tool_that_was_approved_in_one_call_does_not_run_again_in_the_next():
    def pay(to: str) -> str:
        """Pays."""
        paid.append((to, interrupt(to)))
        return to * 3000

    paid, talk = [], Conversation(chain(ToolNode([pay])))
    calls = [{"name": "pay", "args": {"to": to}, "id": to} for to in "ab"]
    _, b = talk.do(invoking({"messages": AIMessage("", tool_calls=calls)}))["__interrupt__"]
    for answer in ("yes", {"0" * 32: "yes"}):
        with pytest.raises(Refused, match=f"which waiting interrupt.*{b.id}"):
            talk.do(invoking(Command(resume=answer)))
    talk.do(invoking(Command(resume={b.id: "for b"})))
    talk.do(lambda graph: SAVER.aprune(["ada"]))
    assert talk.do(invoking(Command(resume="for a")))["messages"][-1].content == "b" * 3000
    with pytest.raises(Refused, match="answered already"):
        talk.do(invoking(Command(resume="for a")))
    assert paid == [("b", "for b"), ("a", "for a")]


@pytest.mark.parametrize("edits", [False, True])
def test_a_thread_is_forked_at_an_earlier_checkpoint(edits):
    async def travel(graph):
        _, earlier, _ = await listed(graph.aget_state_history(CONFIG))
        config = earlier.config
        if edits:
            config = await graph.aupdate_state(config, {"messages": "edited"})
        return await graph.ainvoke(None, config)

    compare(chatbot, invoking({"messages": "a"}), travel, history)


def test_the_state_has_the_classes_of_its_schema_outside_a_run():
    def build(saver):
        return beside(lambda state: {"named": Named("a")}, checkpointer=saver)

    compare(build, invoking({"said": []}), history, lost=None)


@pytest.mark.parametrize("frequency", [3, 1000])
def test_pruning_keeps_what_a_delta_channel_is_rebuilt_from(frequency):
    def joined(said, writes):
        return [*itertools.chain(said, *writes)]

    class Long(TypedDict):
        said: Annotated[list, DeltaChannel(joined, snapshot_frequency=frequency)]

    talk = Conversation(chain(lambda state: {"said": ["."]}, state=Long))
    for text in "abcd":
        talk.do(invoking({"said": [text]}))
    talk.do(lambda graph: SAVER.aprune(["ada"]))
    assert "".join(talk.do(invoking({"said": ["e"]}))["said"]) == "a.b.c.d.e."


@entrypoint(checkpointer=SAVER)
def functional(input, *, previous=None):
    return [*(previous or ()), input["messages"]]


def sliding(state):
    return {"messages": [RemoveMessage(each.id) for each in state["messages"][:-6]]}


@pytest.mark.parametrize(
    "graph", [chatbot(SAVER), chain(chatbot(None)), chain(sliding), functional]
)
def test_a_late_turn_stores_as_little_as_an_early_one(graph):
    talk, sizes = Conversation(graph), []
    for number in range(8):
        talk.do(invoking({"messages": str(number) * 20_000}))
        sizes.append(talk.size)
    assert sizes[7] - sizes[6] < 1.1 * (sizes[2] - sizes[1])


def test_a_change_of_several_steps_is_whole_wherever_it_is_lost(monkeypatch):
    monkeypatch.setattr("mesh.integrations.langgraph.threads.thread_writer.STEP_ITEMS", 2)
    monkeypatch.setattr("mesh.integrations.langgraph.threads.pieces.PIECE_BYTES", 1000)
    compare(chatbot, invoking({"messages": str([*range(600)])}), history, lost=0)


def test_pruning_and_deleting_free_the_space_and_leave_other_memory():
    talk = Conversation(chain(lambda state: {"messages": RemoveMessage(state["messages"][0].id)}))
    talk.do(lambda graph: current_context().memory.set("own", 1))
    empty = talk.size
    talk.do(invoking({"messages": ["a" * 50_000, "b" * 3000]}))

    async def prune(graph):
        await SAVER.aprune(["ada"])
        return await history(graph)

    newest = talk.do(history)[:1]
    assert all(each == newest for each in talk.turn(prune).finish_from_each_step(None))
    assert talk.size < 6000
    talk.do(lambda graph: SAVER.adelete_thread("ada"))
    assert (talk.size, talk.do(history)) == (empty, [])


def test_a_read_starts_again_if_the_thread_is_pruned_under_it(monkeypatch):
    talk, items = Conversation(chatbot(SAVER)), OwnMemory.items
    expected = talk.do(invoking({"messages": "a" * 3000}))

    async def overtaken(*where):
        monkeypatch.undo()
        await SAVER.aprune(["ada"])
        return await items(*where)

    monkeypatch.setattr(OwnMemory, "items", overtaken)
    assert talk.do(lambda graph: graph.aget_state(CONFIG)).values == expected
    monkeypatch.setattr(OwnMemory, "items", lambda *_: asyncio.sleep(0, []))
    with pytest.raises(Refused, match="deleted while it was read"):
        talk.do(history)


def test_runs_side_by_side_take_turns_on_the_thread():
    graph = chatbot(SAVER)
    turn = Turn(lambda ctx: ctx.gather(*(graph.ainvoke({"messages": each}) for each in "ab")))
    for _, last in (turn.run(), turn.run()):
        assert [each.content for each in last["messages"]] == ["a", "got 1", "b", "got 3"]


def test_a_run_does_not_go_on_after_another_has_used_its_thread():
    talk = Conversation(beside(asks_twice, checkpointer=SAVER))
    first = talk.turn(lambda graph: run_graph(graph, {"said": []}))
    assert first.run() is AWAY
    talk.do(invoking({"said": ["another"]}))
    first.memory.update(talk.last.memory)
    with pytest.raises(Refused, match="another call has changed the thread"):
        first.finish(lambda *_: "yes")


def test_what_would_lose_the_thread_is_refused_with_what_to_do():
    async def deletes(state):
        await SAVER.adelete_thread("ada")

    talk = Conversation(chain(deletes))
    for action, advice in [
        (invoking({"messages": []}), "before or after the run"),
        (lambda graph: graph.ainvoke({}, {"configurable": {"thread_id": 1}}), "actor's key"),
        (lambda graph: graph.ainvoke({}, interrupt_before="*"), "interrupt_before"),
        (lambda graph: graph.astream_events({}), "stream_mode"),
        (lambda graph: graph.get_state(CONFIG), "aget_state"),
        (lambda graph: listed(SAVER.alist(None)), "mesh actors chat"),
        (lambda graph: mesh.Agent("b").add(graph), r"\.handler"),
        (lambda graph: chatbot(MeshSaver()).ainvoke({}, CONFIG), r"agent\.actor"),
    ]:
        with pytest.raises(Refused, match=advice):
            talk.do(action)
