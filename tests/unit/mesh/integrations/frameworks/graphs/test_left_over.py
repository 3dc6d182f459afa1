"""A node that runs again and ends without a task or subgraph of its history is a difference."""

import asyncio
import itertools

import pytest
from langchain_core.tools import tool
from langgraph.cache.memory import InMemoryCache
from langgraph.func import task
from langgraph.graph import START, StateGraph
from langgraph.types import CachePolicy, Command, RetryPolicy, interrupt

from mesh.agent import WorkflowChanged
from mesh.agent.workflow.history import History
from mesh.integrations.langgraph import MeshSaver
from tests.support.frameworks.graphs import (
    State,
    as_subgraph,
    beside,
    calling,
    in_a_node,
    make_strict,
    running,
    shout,
    upper,
    workflow_of,
)


def bidding(bought):
    """The quote of "b" comes first, but "a" is first among recorded results."""
    has_bought = asyncio.Event()

    @task
    async def quote(name):
        if name == "a":
            await has_bought.wait()
        return name

    @task
    def buy_from_a():
        bought.append("a")

    @task
    def buy_from_b():
        bought.append("b")

    async def flow(given=None):
        quotes = [quote("a"), quote("b")]
        await asyncio.wait(quotes, return_when=asyncio.FIRST_COMPLETED)
        winner = next(each.result() for each in quotes if each.done())
        await {"a": buy_from_a, "b": buy_from_b}[winner]()
        has_bought.set()
        await asyncio.wait(quotes)
        return [winner, interrupt("more?")]

    return flow


def in_a_tool(flow):
    @tool
    async def act() -> str:
        """Acts."""
        return str(await flow())

    @tool
    def confirm() -> str:
        """Asks twice, so the node goes on after the other call has ended."""
        return interrupt("sure?") + interrupt("really?")

    return calling([act, confirm], ("act", {}), ("confirm", {}))


def before_a_command(flow):
    async def node(state):
        return Command(graph=Command.PARENT, update={"said": await flow()})

    return workflow_of(beside(as_subgraph(node)))


@pytest.mark.parametrize("where", [running, in_a_node, in_a_tool, before_a_command])
def test_a_race_that_is_won_by_another_task_stops_a_strict_run_for_good(where):
    workflow = make_strict(where(bidding(bought := [])))
    with pytest.raises(WorkflowChanged, match="without calling the task buy_from_b"):
        workflow.finish(upper)
    workflow.redrive()
    with pytest.raises(WorkflowChanged, match="without calling the task buy_from_b"):
        workflow.finish(upper)
    assert bought == ["b", "a"]


def test_a_left_over_task_is_only_a_warning_in_a_run_that_is_not_strict(monkeypatch):
    warnings = []
    monkeypatch.setattr(History, "warn", lambda _, warning: warnings.append(warning))
    assert running(bidding([])).finish(upper) == ["a", "MORE?"]
    (warning,) = warnings
    assert "without calling the task buy_from_b" in warning


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_caller_that_makes_no_call_at_all_is_noticed(is_nested):
    turns = itertools.count()

    @task
    def charge():
        return "charged"

    def flow(given):
        return [None if next(turns) else charge().result(), interrupt("more?")]

    inner = task(flow)
    workflow = running((lambda given: inner(given).result()) if is_nested else flow)
    with pytest.raises(WorkflowChanged, match="flow ends without calling the task charge"):
        make_strict(workflow).finish(upper)


def test_a_subgraph_that_does_not_start_again_is_noticed():
    turns, booking = itertools.count(), as_subgraph(lambda state: {"said": ["booked"]})

    async def node():
        if not next(turns):
            await booking.ainvoke({"said": []})
        return [interrupt("more?")]

    with pytest.raises(WorkflowChanged, match="without starting the subgraph"):
        make_strict(in_a_node(node)).finish(upper)


def test_a_tool_call_that_has_finished_need_not_repeat_anything():
    booking = as_subgraph(lambda state: {"said": ["booked"]})

    @task
    async def charge():
        return "charged"

    @tool
    async def book() -> str:
        """Books."""
        await booking.ainvoke({"said": []})
        return await charge()

    @tool
    def confirm() -> str:
        """Asks."""
        return interrupt("sure?")

    workflow = make_strict(calling([book, confirm], ("book", {}), ("confirm", {})))
    for value in workflow.finish_from_each_step(upper):
        assert value == ["charged", "SURE?"]


def test_a_node_whose_result_comes_from_a_cache_need_not_repeat_anything():
    async def node(state):
        return {"said": [await shout("a"), interrupt("more?")]}

    builder = StateGraph(State).add_node(node, cache_policy=CachePolicy()).add_edge(START, "node")
    graph = builder.compile(checkpointer=MeshSaver(), cache=InMemoryCache())
    first, second = make_strict(workflow_of(graph)), workflow_of(graph)
    first.mesh_version = 13  # A later run stops, because its answer is not used.
    first.run()
    cached = second.finish(upper)
    assert first.finish(lambda *_: "not used") == cached


def test_a_fallback_need_not_be_repeated_when_the_failed_task_is_retried():
    outages = [OSError("the node is down"), ConnectionError("the task is down")]
    fallback = as_subgraph(lambda state: {"said": ["fallback"]})

    @task
    async def fetch():
        if outages:
            raise outages.pop()
        return "fetched"

    async def node():
        try:
            return [await fetch()]
        except ConnectionError:
            await fallback.ainvoke({"said": []})
        raise outages.pop()

    workflow = make_strict(in_a_node(node))
    with pytest.raises(OSError, match="the node is down"):
        workflow.run()
    assert workflow.run() == {"said": ["fetched"]}


def test_what_the_tries_of_a_retry_policy_have_repeated_is_needed_once():
    outages, booking = [ConnectionError()], as_subgraph(lambda state: {"said": ["booked"]})

    async def node(state):
        said = [await shout("a"), *(await booking.ainvoke({"said": []}))["said"]]
        if outages:
            raise outages.pop()
        return {"said": [*said, interrupt("more?")]}

    policy = RetryPolicy(initial_interval=0.001, jitter=False)
    builder = StateGraph(State).add_node(node, retry_policy=policy).add_edge(START, "node")
    workflow = make_strict(workflow_of(builder.compile(checkpointer=MeshSaver())))
    assert workflow.finish(upper) == {"said": ["A", "booked", "MORE?"]}


def failing_once(how, ran):
    """A node whose own code fails once, after which it reports that with a task or a subgraph."""
    outages = [ConnectionError("it is down")]
    inner = as_subgraph(lambda state: ran.append(state["said"][0]) or {})

    @task
    def log(text):
        ran.append(text)
        return text

    @task
    def clean_up():
        ran.append("failed")

    async def report(text):
        if how == "subgraph":
            return (await inner.ainvoke({"said": [text]}))["said"][0]
        return await (log(text) if how == "same task" or text == "done" else clean_up())

    async def node(state):
        said = await shout("a")
        if how == "before raising" and outages:
            await report("failed")
            raise outages.pop()
        try:
            if outages:
                raise outages.pop()
        except ConnectionError:
            await report("failed")
            raise
        return {"said": [said, await report("done"), interrupt("more?")]}

    def plain(state):
        text = "failed"
        try:
            if outages:
                raise outages.pop()
            text = "done"
        finally:
            logged = log(text).result()
        return {"said": ["A", logged, interrupt("more?")]}

    return plain if how == "plain" else node


@pytest.mark.parametrize("how", ["task", "before raising", "same task", "plain", "subgraph"])
def test_the_cleanup_of_a_node_that_has_failed_need_not_be_repeated(how):
    workflow = make_strict(workflow_of(beside(failing_once(how, ran := []))))
    with pytest.raises(ConnectionError):
        workflow.run()
    assert workflow.finish(upper) == {"said": ["A", "done", "MORE?"]}
    assert ran == ["failed", "done"]


@pytest.mark.parametrize("how", ["task", "before raising", "same task", "plain", "subgraph"])
def test_the_cleanup_of_a_retried_try_need_not_be_repeated(how):
    policy = RetryPolicy(initial_interval=0.001, jitter=False)
    builder = StateGraph(State).add_node("node", failing_once(how, ran := []), retry_policy=policy)
    graph = builder.add_edge(START, "node").compile(checkpointer=MeshSaver())
    assert make_strict(workflow_of(graph)).finish(upper) == {"said": ["A", "done", "MORE?"]}
    assert ran == ["failed", "done"]


def test_a_call_from_before_the_failure_does_not_run_again_with_other_arguments():
    outages, times, ran = [ConnectionError()], itertools.count(), []

    @task
    def charge(time):
        ran.append(time)

    def flow(given):
        charge(next(times)).result()
        if outages:
            raise outages.pop()

    workflow = make_strict(running(flow))
    with pytest.raises(ConnectionError):
        workflow.run()
    with pytest.raises(WorkflowChanged, match="other arguments"):
        workflow.run()
    assert ran == [0]


def test_a_node_that_was_cancelled_for_its_sibling_has_not_failed():
    ways, outages, has_paid = ["bank", "card"], [ConnectionError()], asyncio.Event()

    @task
    async def card():
        return "card"

    @task
    async def bank():
        return "bank"

    async def pay(state):
        await {"card": card, "bank": bank}[ways.pop()]()
        if ways:
            has_paid.set()
            await asyncio.Event().wait()
        return {"said": ["paid"]}

    async def other(state):
        if outages:
            await has_paid.wait()
            await asyncio.sleep(0.1)
            raise outages.pop()
        return {"said": ["other"]}

    workflow = make_strict(workflow_of(beside(pay, other)))
    with pytest.raises(ConnectionError):
        workflow.run()
    with pytest.raises(WorkflowChanged, match="without calling the task card"):
        workflow.run()
