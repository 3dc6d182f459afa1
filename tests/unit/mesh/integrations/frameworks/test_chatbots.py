"""Conversations of pydantic-ai and the Agents SDK in an actor's memory, streamed and replayed."""

import json
from contextlib import aclosing

import agents
import httpx2
import openai
import pydantic_ai
import pytest
from pydantic import BaseModel
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.models.test import TestModel

from mesh.agent import Refused
from mesh.integrations.durable.conversations import (
    EXCERPT_LIMIT,
    INTERRUPTED,
    NOT_STARTED,
    REMOVED,
    RESULT_REMOVED,
)
from mesh.integrations.openai_agents import MeshSession, run_agent, run_agent_streamed
from mesh.integrations.pydantic_ai import MeshDurability, MeshHistory
from mesh.integrations.pydantic_ai.streaming import GROUP_LIMIT
from mesh.models import ModelRefused
from tests.support.frameworks.attempts import AWAY, Workflow
from tests.support.frameworks.chatbots import (
    BOTS,
    STREAMING,
    client_of,
    pydantic_bot,
    pydantic_run,
    pydantic_stream,
    said,
    sdk_bot,
    sdk_run,
    sdk_stream,
)
from tests.support.frameworks.scripted_model import Hold, Reply
from tests.support.frameworks.turns import Turn

LOOK, PAY = Reply(calls=[("look", {"what": "seen"})]), Reply(calls=[("pay", {"what": "paid"})])
each_bot = pytest.mark.parametrize("bot", BOTS)
each_stream = pytest.mark.parametrize("bot", STREAMING)
each_framework = pytest.mark.parametrize("bot", [pydantic_stream, sdk_stream])


class Chat:
    """Makes the turns of a chatbot, which return their parts."""

    def __init__(self, model):
        self.model, self.ran, self.shown = model, [], []
        self.on_tool = lambda: None

    def turn(self, bot, text, after=None, on_part=None, **how):
        async def tool(what: str) -> str:
            self.ran.append(what)
            self.on_tool()
            return what

        async def body(ctx):
            self.shown = []
            async with (
                client_of(self.model.url) as client,
                aclosing(bot(client, tool, text, **how)) as parts,
            ):
                async for part in parts:
                    self.shown.append(part)
                    if on_part is not None:
                        await on_part(ctx, part)
            return self.shown

        return Turn(body, after)

    def remembered(self, bot, turn, **how):
        """What the model is told of the conversation in the next turn."""
        script, self.model.script = self.model.script, lambda body: "fine"
        assert self.turn(bot, "next", turn, **how).run() == ["fine"]
        self.model.script = script
        *earlier, last = said(self.model.requests.pop())
        assert last == "next"
        return earlier


@pytest.fixture
def chat(model):
    return Chat(model)


def yes(*_):
    return "yes"


@pytest.mark.parametrize("bot", [sdk_run, pydantic_stream, sdk_stream])
def test_a_turn_is_remembered_once_wherever_it_is_lost(bot, chat, model):
    model.script = ["hello", PAY, "it is done"]
    first = chat.turn(bot, "hi")
    first.run()
    turn = chat.turn(bot, "pay", first)
    assert turn.run() is AWAY
    parts = turn.finish(yes)
    assert parts == turn.run() == (["it", " is", " done"] if bot in STREAMING else ["it is done"])
    assert (chat.ran, len(model.requests)) == (["paid"], 3)
    stored = len(turn.memory["messages"])
    for count in reversed(range(len(turn.ended))):
        turn.cut(count)
        assert turn.finish(yes) == parts
        assert len(turn.memory["messages"]) == stored
    assert chat.remembered(bot, turn) == ["hi", "hello", "pay", "pay()", "paid", "it is done"]


@pytest.mark.slow
@each_framework
def test_a_turn_that_is_stopped_at_any_step_leaves_a_valid_history_with_its_calls(bot, chat, model):
    model.script = [Reply(calls=LOOK.calls + PAY.calls), "done"]
    turn, steps_before = chat.turn(bot, "go"), {}
    chat.on_tool = lambda: steps_before.update({chat.ran[-1]: len(turn.ended)})
    turn.finish(yes)
    for count in reversed(range(len(turn.ended))):
        turn.cut(count)
        earlier = chat.remembered(bot, turn)
        for result, call in (("seen", "look()"), ("paid", "pay()")):
            if count >= steps_before[result]:
                assert (earlier[0], earlier.count(call)) == ("go", 1)


@each_stream
def test_tokens_arrive_before_the_answer_has_ended(bot, chat, model):
    pause = Hold(None)
    model.script = [Reply("one two", pause=pause)]

    async def on_part(ctx, part):
        if part == " two":
            pause.release()

    assert chat.turn(bot, "go", on_part=on_part).run() == ["one", " two"]


@each_framework
def test_a_step_for_a_token_never_outlives_the_answer(bot, chat, model):
    model.script = lambda body: f"{len(model.requests)} {len(model.requests)}"
    turn = chat.turn(bot, "go", on_part=lambda ctx, part: ctx.memory.append("parts", part))
    turn.run()
    for count in reversed(range(len(turn.ended))):
        turn.cut(count)
        assert turn.run() == turn.memory["parts"]


@each_stream
@pytest.mark.parametrize("headers", [{}, {"Content-Length": "99999"}], ids=["closed", "cut"])
def test_a_connection_that_breaks_in_mid_answer_is_retried_by_the_next_attempt(
    bot, chat, model, headers
):
    model.script = [Reply("one two", breaks_after=1, headers=headers)]
    turn = chat.turn(bot, "go")
    with pytest.raises(Exception, match=r"(?i)connection"):
        turn.run()
    model.script = ["three four"]
    assert turn.run() == ["three", " four"]
    assert chat.remembered(bot, turn) == ["go", "three four"]


@each_framework
@pytest.mark.parametrize("reason", [None, "stop"])
def test_a_stream_is_whole_with_either_a_finish_reason_or_done(bot, chat, model, reason):
    choice = {"index": 0, "delta": {"content": "one"}, "finish_reason": reason}
    chunk = {"id": "c", "created": 1, "model": "m", "choices": [choice]}
    model.script = [Reply(raw=[chunk] if reason else [chunk, "data: [DONE]"])]
    assert chat.turn(bot, "go").run() == ["one"]


@each_stream
def test_an_answer_that_is_cut_off_fails_alike_in_a_replay_and_is_not_stored(bot, chat, model):
    model.script = [Reply("one two", finish="length")]
    turn = chat.turn(bot, "go")
    for _ in range(2):
        with pytest.raises(ModelRefused, match="cut off"):
            turn.run()
        assert chat.shown == ["one", " two"]
    assert len(model.requests) == 1
    assert chat.remembered(bot, turn) == ["go"]


@each_framework
def test_a_refused_message_is_removed_unless_a_redrive_succeeds(bot, chat, model):
    model.script = [Reply("not allowed", status=400)]
    turn = chat.turn(bot, "poison")
    with pytest.raises(Exception, match="not allowed"):
        turn.run()
    assert chat.remembered(bot, turn) == [REMOVED]
    model.script = ["allowed"]
    turn.redrive()
    turn.run()
    assert chat.remembered(bot, turn) == ["poison", "allowed"]


@each_framework
def test_a_refused_tool_result_is_shortened(bot, chat, model):
    most = "x" * EXCERPT_LIMIT
    model.script = [Reply(calls=[("look", {"what": f"{most}x"})]), Reply("too long", status=413)]
    turn = chat.turn(bot, "go")
    with pytest.raises(Exception, match="too long"):
        turn.run()
    assert chat.remembered(bot, turn) == ["go", "look()", f"{most} {REMOVED}"]


@each_bot
@pytest.mark.parametrize(
    ("result", "refusals"), [("bad", 1), ("bad" * EXCERPT_LIMIT, 2)], ids=["short", "long"]
)
def test_a_tool_result_that_is_refused_at_any_length_is_removed(bot, chat, model, result, refusals):
    model.script = [Reply(calls=[("look", {"what": result})]), Reply("not allowed", status=400)]
    turn = None
    for _ in range(refusals):
        turn = chat.turn(bot, "go", turn)
        with pytest.raises(Exception, match="not allowed"):
            turn.run()
    assert chat.remembered(bot, turn)[:3] == ["go", "look()", RESULT_REMOVED]


@pytest.mark.parametrize("bot", [pydantic_run, pydantic_stream])
def test_pydantic_ai_tells_how_far_each_call_of_a_stopped_round_got(bot, chat, model):
    model.script = [Reply(calls=LOOK.calls + PAY.calls), "done"]
    turn, before = chat.turn(bot, "go"), ["go", "look()", "pay()", "seen"]
    assert turn.run() is AWAY
    later = chat.turn(bot, "stop", turn)
    assert later.run() == later.run() == ["done"]
    assert chat.remembered(bot, later) == [*before, NOT_STARTED, "stop", "done"]
    chat.on_tool = lambda: 1 / 0
    with pytest.raises(ZeroDivisionError):
        turn.finish(yes)
    assert chat.remembered(bot, turn) == [*before, INTERRUPTED]
    assert chat.turn(bot, None, turn).run() == ["done"]
    assert chat.ran == ["seen", "paid"]


def test_pydantic_ai_remembers_a_call_that_came_with_the_last_text_of_a_stream(chat, model):
    model.script = [Reply("wait", calls=LOOK.calls)]
    turn, chat.on_tool = chat.turn(pydantic_stream, "go"), lambda: 1 / 0
    with pytest.raises(ZeroDivisionError):
        turn.run()
    assert chat.remembered(pydantic_stream, turn) == ["go", "look()", INTERRUPTED]


@each_bot
def test_a_tool_that_fails_leaves_a_valid_history_and_can_be_redriven(bot, chat, model):
    model.script = [Reply(calls=[*LOOK.calls, ("look", {"what": "bad"})]), "done"]
    turn, chat.on_tool = chat.turn(bot, "go"), lambda: 1 / (chat.ran[-1] != "bad")
    with pytest.raises(Exception, match="division"):
        turn.run()
    assert chat.remembered(bot, turn).count("look()") == 2
    chat.on_tool = lambda: None
    turn.redrive()
    turn.run()
    assert chat.remembered(bot, turn) == ["go", "look()", "look()", "seen", "bad", "done"]


@each_bot
def test_steering_messages_come_before_the_next_request_and_are_remembered(bot, chat, model):
    model.script = [LOOK, PAY, "done"]
    turn = chat.turn(bot, "go", steer="text")
    turn.waiting = ["a", "b"]
    chat.on_tool = lambda: turn.waiting.append(f"after {chat.ran[-1]}")
    assert turn.finish(yes) == turn.run() == ["done"]
    whole = ["go", "a", "b", "look()", "seen", "after seen", "pay()", "paid", "after paid"]
    assert [*map(said, model.requests)] == [whole[:3], whole[:6], whole]
    assert chat.remembered(bot, turn) == [*whole, "done"]


def test_steering_takes_a_function_and_refuses_an_unknown_input(chat, model):
    model.script = ["done"]
    good, bad = (chat.turn(sdk_run, "go", steer=each) for each in (lambda call: call["user"], "x"))
    good.waiting = bad.waiting = ["a"]
    good.run()
    assert said(model.requests[0]) == ["go", "ada"]
    with pytest.raises(Refused, match="no input 'x'"):
        bad.run()


@each_framework
def test_a_limit_keeps_the_system_prompt_and_no_result_without_its_call(bot, chat, model):
    model.script = [LOOK, "one", "two"]
    turn = None
    for text in ("first", "second"):
        turn = chat.turn(bot, text, turn)
        turn.run()
    assert chat.remembered(bot, turn, limit=4) in (["second", "two"], ["one", "second", "two"])
    assert len(chat.remembered(bot, turn, limit=6)) == 6


class Sum(BaseModel):
    total: int


def test_pydantic_ai_debounces_alike_in_a_replay(chat, model):
    model.script = [" x" * 400]
    turn = chat.turn(pydantic_stream, "go")
    parts = turn.run()
    assert parts == turn.run()
    assert ("".join(parts), parts[0], max(parts)) == (" x" * 400, " x", " x" * GROUP_LIMIT)


def test_pydantic_ai_stores_the_tool_results_that_end_a_stream(chat, model):
    async def bot(client, tool, text):
        async with pydantic_bot(client, tool).run_stream(text, output_type=Sum) as result:
            async for output in result.stream_output():
                yield output

    model.script = [Reply(calls=[*LOOK.calls, ("final_result", {"total": 4})])]
    turn = chat.turn(bot, "go")
    assert turn.run()[-1] == turn.run()[-1] == Sum(total=4)
    assert sorted(chat.remembered(pydantic_run, turn)[3:]) == ["Final result processed.", "seen"]


def test_pydantic_ai_stores_no_answer_that_a_retry_replaces(chat, model):
    async def bot(client, tool, text):
        run = pydantic_bot(client, tool).run(text, output_type=pydantic_ai.PromptedOutput(Sum))
        yield (await run).output

    model.script = ["oops", "oops again"]
    turn = chat.turn(bot, "go")
    with pytest.raises(pydantic_ai.UnexpectedModelBehavior):
        turn.run()
    model.script = [{"total": 4}]
    assert turn.run() == [Sum(total=4)]
    assert chat.remembered(pydantic_run, turn) == ["go", '{"total": 4}']


@pytest.mark.parametrize("how", ["break", "cancel", "raise"])
def test_pydantic_ai_records_an_answer_that_the_handler_left_early(chat, model, how):
    pause = Hold(None)

    async def bot(client, tool, text):
        try:
            async with pydantic_bot(client, tool).run_stream(text) as result:
                async with aclosing(result.stream_text(delta=True)) as deltas:
                    yield await anext(deltas)
                pause.release()
                if how == "cancel":
                    await result.cancel()
                elif how == "raise":
                    raise KeyError(how)
        except KeyError:
            pass

    model.script = [Reply("one two", pause=pause)]
    turn = chat.turn(bot, "go")
    assert turn.run() == turn.run() == ["one"]
    assert len(model.requests) == 1
    assert chat.remembered(pydantic_run, turn) == ["go"]


def test_pydantic_ai_stores_everything_when_a_processor_trims_the_history():
    history, trim = MeshHistory(), ProcessHistory(lambda messages: messages[-1:])
    model = TestModel(custom_output_text="ok")
    agent = pydantic_ai.Agent(model, name="a", capabilities=[MeshDurability(), trim])
    image = pydantic_ai.BinaryImage(b"\xff\x00", media_type="image/png")

    async def body(ctx):
        await history.replace([pydantic_ai.ModelRequest.user_text_prompt("summary")])
        for prompt in ("one", [image]):
            await agent.run(prompt, capabilities=[history])
        return [message.parts[0].content for message in await history.messages()]

    turn = Turn(body)
    assert turn.run() == turn.run() == ["summary", "one", "ok", [image], "ok"]


def test_pydantic_ai_replays_a_stream_that_was_recorded_without_events():
    async def ignore(run, events):
        pass

    async def body(ctx):
        model = TestModel(custom_output_text=text)
        agent = pydantic_ai.Agent(model, name="a", capabilities=[durability])
        async with agent.run_stream("go") as result:
            return [each async for each in result.stream_text(delta=True)]

    # With a handler of events, a request is still recorded as earlier releases did.
    text, durability = "the first answer", MeshDurability(event_stream_handler=ignore)
    workflow = Workflow(body)
    assert workflow.run() == ["the first answer"]
    text, durability = "another answer", MeshDurability()
    assert workflow.run() == ["the first answer"]


def test_a_history_says_what_it_needs():
    plain = pydantic_ai.Agent("test", capabilities=[MeshHistory()])
    agent = pydantic_ai.Agent("test", name="a", capabilities=[MeshDurability(), MeshHistory()])
    earlier = [pydantic_ai.ModelRequest.user_text_prompt("hi")]
    for workflow, advice in (
        (Turn(lambda ctx: plain.run("go")), "add MeshDurability"),
        (Turn(lambda ctx: agent.run("go", message_history=earlier)), "leave out message_history"),
        (Workflow(lambda ctx: agent.run("go")), r"agent\.actor"),
    ):
        with pytest.raises(Refused, match=advice):
            workflow.run()


def test_a_session_behaves_like_that_of_the_sdk():
    async def use(session):
        seen = [await session.pop_item(), await session.add_items([])]
        await session.add_items([{"role": "user", "content": each} for each in "abcd"])
        seen += [await session.get_items(limit) for limit in (None, -1, 0, 1, 9)]
        seen += [await session.pop_item(), await session.get_items(), await session.clear_session()]
        return [*seen, await session.get_items()]

    settings = agents.SessionSettings(limit=2)
    theirs = agents.SQLiteSession("s", session_settings=settings)
    ours = MeshSession(session_settings=settings)
    expected = Workflow(lambda ctx: use(theirs)).run()
    theirs.close()
    assert isinstance(ours, agents.Session)
    for seen in Turn(lambda ctx: use(ours)).finish_from_each_step(None):
        assert seen == expected


def test_the_sdk_streams_the_same_events_with_and_without_the_mesh(chat, model):
    async def bot(client, tool, text, run):
        desk = sdk_bot(client, tool).clone(name="desk", handoffs=[sdk_bot(client, tool)])
        config = agents.RunConfig(model_settings=agents.ModelSettings(include_usage=True))
        result = run(desk, text, run_config=config)
        async for event in result.stream_events():
            data = getattr(event, "data", event)
            yield type(data), [getattr(data, each, 0) for each in ("delta", "sequence_number")]
        yield result.to_input_list()[-1]["content"], result.last_agent.name
        yield result.context_wrapper.usage

    model.script = [Reply(calls=[("transfer_to_bot", {})]), LOOK, "one two three"]
    plain = chat.turn(bot, "go", run=agents.Runner.run_streamed)
    plain.mesh_version = 0  # A newer strict run refuses the plain runner.
    expected = plain.run()
    turn = chat.turn(bot, "go", run=run_agent_streamed)
    assert turn.run() == turn.run() == expected


def test_an_sdk_agent_that_streams_as_a_tool_takes_no_steering_message(chat, model):
    events = []

    async def bot(client, tool, text):
        inner = sdk_bot(client, tool).as_tool("inner", "", on_stream=events.append)
        outer = sdk_bot(client, tool).clone(tools=[inner])
        yield (await run_agent(outer, text, session=MeshSession(), steer="text")).final_output

    replies = {"go": Reply(calls=[("inner", {"input": "x"})]), "x": LOOK, "seen": "a b", "new": "c"}
    model.script = lambda body: replies[said(body)[-1]]
    turn, chat.on_tool = chat.turn(bot, "go"), lambda: turn.waiting.append("new")
    assert turn.run() == turn.run() == ["c"]
    assert events
    assert len(model.requests) == 4
    assert chat.remembered(sdk_run, turn) == ["go", "inner()", "a b", "new", "c"]


def test_the_sdks_guardrails_check_a_steering_message(chat, model):
    @agents.input_guardrail
    def polite(run, agent, input):
        return agents.GuardrailFunctionOutput(None, "rude" in str(input))

    model.script = [LOOK, "done"]
    config = agents.RunConfig(input_guardrails=[polite])
    turn = chat.turn(sdk_stream, "go", steer="text", run_config=config)
    chat.on_tool = lambda: turn.waiting.append("rude")
    for _ in range(2):
        with pytest.raises(agents.InputGuardrailTripwireTriggered):
            turn.run()
    assert chat.remembered(sdk_stream, turn) == ["go", "look()", "seen"]


def test_a_stream_of_the_responses_api_that_failed_is_requested_again():
    ends = ["failed", "completed"]

    def respond(request):
        text = {"type": "output_text", "text": "a b", "annotations": []}
        message = {"type": "message", "id": "m", "role": "assistant", "content": [text]}
        events = [{"type": "response.output_text.delta", "delta": each} for each in ("a", " b")]
        response = {"id": "r", "output": [message]}
        events.append({"type": f"response.{ends.pop(0)}", "response": response})
        body = "".join(f"data: {json.dumps(each)}\n\n" for each in events)
        return httpx2.Response(200, text=body, headers={"x-request-id": "q"})

    async def body(ctx):
        async with httpx2.AsyncClient(transport=httpx2.MockTransport(respond)) as http:
            client = openai.AsyncOpenAI(base_url="http://127.0.0.1", api_key="x", http_client=http)
            agent = agents.Agent("a", model=agents.OpenAIResponsesModel("m", client))
            result = run_agent_streamed(agent, "go", session=MeshSession())
            raw = [each.data async for each in result.stream_events() if hasattr(each, "data")]
        deltas = [each.delta for each in raw[:-1]]
        return deltas, result.final_output, result.raw_responses[0].request_id

    turn = Turn(body)
    with pytest.raises(agents.ModelBehaviorError):
        turn.run()
    assert turn.run() == turn.run() == (["a", " b"], "a b", "q")
    assert len(turn.memory["messages"]) == 2


def test_a_streamed_run_of_the_sdk_cannot_be_cancelled_half_way():
    async def body(ctx):
        run_agent_streamed(agents.Agent("a"), "go").cancel()

    with pytest.raises(Refused, match="cancel its task"):
        Workflow(body).run()


def test_streams_run_side_by_side_and_inside_tools(model):
    async def body(ctx):
        async def tool(what: str) -> str:
            inner = run_agent_streamed(sdk_bot(client, tool), what)
            return [each async for each in inner.stream_events()] and inner.final_output

        async def read(parts):
            return [part async for part in parts]

        async with client_of(model.url) as client:
            one = pydantic_stream(client, tool, "go", name="other")
            return await ctx.gather(read(one), read(sdk_stream(client, tool, "go")))

    model.script = lambda body: {"go": LOOK, "seen": "a b", "a b": "c d"}[said(body)[-1]]
    turn = Turn(body)
    assert turn.run() == turn.run() == [["c", " d"]] * 2
    assert len(model.requests) == 6
