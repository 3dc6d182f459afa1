"""Readers that join a stream at any point, and are rewound only as far as it has changed."""

from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh import Agent, Context, NoRetry, Refused, Restart, Rewind, TaskFailed
from mesh.agent import current_context
from mesh.local.requests.resumed_streams import PAGE_PARTS, ResumingReader
from mesh.testing import LocalMesh

agent, relays = Agent("writers"), Agent("relays")


async def tokens(name: str, is_flaky: bool = False):
    ctx = current_context()
    for number in range(3):
        yield f"{name}{ctx.attempt}.{number}"
        await ctx.sleep(1)
        if is_flaky and ctx.attempt == 1:
            raise ConnectionError("cut off")


@agent.workflow
async def write(ctx: Context, then: str = "", is_flaky: bool = False):
    for name in "ab":
        async for part in ctx.stream_step(tokens, name, is_flaky and name == "b"):
            yield part
    if then == "fail":
        raise NoRetry("out of ink")
    if then == "wait":
        yield await ctx.receive("last")


@agent.skill
async def section(name: str):
    async for part in tokens(name):
        yield part


@relays.workflow
async def article(ctx: Context):
    earlier, is_void = [], False
    for name in "ab":
        async for part in ctx.stream("section", name=name):
            for each in earlier if is_void else ():
                yield each
            yield part
            is_void = isinstance(part, Restart)
            if name == "a":
                earlier.append(part)
    await ctx.sleep(20)


@relays.workflow
async def share(ctx: Context, key: str):
    async for part in ctx.options(key=key).stream("write", then="wait"):
        yield part


desk = agent.actor("desk", key="customer")


@desk.handler(busy="steer")
async def chat(ctx: Context, customer: str):
    async for part in ctx.stream_step(tokens, "a"):
        yield part
    yield f"{len(await ctx.actor.steering())} more"
    yield await ctx.ask("Is that all?")


@relays.workflow
async def front(ctx: Context):
    async for part in ctx.stream("chat", customer="ada"):
        yield part


@pytest.fixture
def mesh():
    hosts = {"peer-1": [], "peer-2": relays, "peer-3": agent, "peer-4": agent}
    with LocalMesh(peers=4, agents=hosts) as mesh:
        yield mesh


def answer(*runs):
    return [f"{run}.{number}" for run in runs for number in range(3)]


def shown(events):
    """The value of each part, and the number of each rewind."""
    return [each.number if isinstance(each, Rewind) else each.value for each in events]


def elsewhere(mesh, handle, start):
    return mesh.connect("peer-2").handle(handle.id).stream(start)


def kill_the_writer(mesh):
    mesh.kill(max(mesh.running()))


@pytest.mark.parametrize("seconds", [0, 4, 3600], ids=["early", "running", "suspended"])
def test_a_stream_is_read_from_any_number_at_any_peer(mesh, seconds):
    handle = mesh.client.submit(write, then="wait")
    mesh.run(seconds)
    events = list(islice(elsewhere(mesh, handle, 2), 4))
    assert [(each.number, each.value) for each in events] == [*enumerate(answer("a1", "b1"))][2:]
    mesh.client.send(handle.id, "last", "end")
    handle.result()
    mesh.run(5)
    assert shown(elsewhere(mesh, handle, 5)) == ["b1.2", "end"]
    assert shown(elsewhere(mesh, handle, events[-1].position)) == ["end"]
    assert shown(elsewhere(mesh, handle, 7)) == []


def test_a_reader_discards_only_the_interrupted_step(mesh):
    events = mesh.client.submit(write).stream()
    assert shown(islice(events, 5))[-1] == "b1.1"
    kill_the_writer(mesh)
    assert shown(events) == [3, *answer("b2")]


def test_a_reader_that_knows_only_restarts_is_sent_everything_again(mesh):
    parts = mesh.client.stream(write)
    assert list(islice(parts, 5))[-1] == "b1.1"
    kill_the_writer(mesh)
    assert list(parts) == [Restart(), *answer("a1", "b2")]


@pytest.mark.parametrize("seconds", [0, 60])
def test_a_reader_that_was_away_never_splices_two_answers(mesh, seconds):
    handle = mesh.client.submit(write)
    events = list(islice(handle.stream(), 5))
    kill_the_writer(mesh)
    mesh.run(seconds)
    assert shown(elsewhere(mesh, handle, events[4].position)) == [0, *answer("a1", "b2")]
    assert shown(elsewhere(mesh, handle, events[2].position)) == answer("b2")


def test_the_stored_parts_of_a_failed_try_are_replaced(mesh):
    handle = mesh.client.submit(write, then="wait", is_flaky=True)
    mesh.run(60)
    assert shown(islice(handle.stream(), 6)) == answer("a1", "b2")
    handle.cancel()


@pytest.mark.parametrize("then", ["fail", "wait"], ids=["failed", "cancelled"])
def test_a_workflow_without_a_result_still_has_its_parts(mesh, then):
    handle = mesh.client.submit(write, then=then)
    mesh.run(30)
    handle.cancel()
    mesh.run(120)
    events = elsewhere(mesh, handle, 3)
    assert shown(islice(events, 3)) == answer("b1")
    with pytest.raises(TaskFailed):
        next(events)


def test_a_slow_reader_gets_all_parts_before_an_error(mesh):
    events = mesh.client.submit(write, then="fail").stream()
    assert next(events).value == "a1.0"
    mesh.run(10)
    mesh.client.tasks()  # The client hears of the end.
    assert shown(islice(events, 5)) == answer("a1", "b1")[1:]
    with pytest.raises(TaskFailed):
        next(events)


def test_a_forwarded_restart_discards_all_parts_and_readers_keep_those_that_come_again(mesh):
    handle = mesh.client.submit(article)
    events = handle.stream()
    assert shown(islice(events, 5))[-1] == "b1.1"
    kill_the_writer(mesh)
    assert shown(events) == [3, *answer("b2")]
    assert handle.result() == answer("a1", "b2")


def test_children_in_other_partitions_stream_while_they_run(mesh):
    for key in "xyz":
        child = mesh.client.options(key=key).submit(write, then="wait")
        events = mesh.client.submit(share, key=key).stream(timeout=60)
        assert shown(islice(events, 6)) == answer("a1", "b1")
        mesh.client.send(child.id, "last", "end")
        assert shown(events) == ["end"]


def test_an_actors_turn_streams_to_its_caller_and_to_the_calls_that_it_reads(mesh):
    first = mesh.client.submit(front).stream(timeout=60)
    assert next(first).value == "a1.0"
    later = [mesh.client.submit(front), mesh.client.submit(chat, customer="ada")]
    for handle in later:
        assert shown(islice(handle.stream(timeout=60), 4)) == [*answer("a1"), "2 more"]
    mesh.answer(mesh.questions()[0]["id"], "yes")
    assert shown(first) == ["a1.1", "a1.2", "2 more", "yes"]


def test_a_stream_that_times_out_names_its_timeout(mesh):
    with pytest.raises(TimeoutError, match="within 20 s"):
        list(mesh.client.submit(write, then="wait").stream(timeout=20))


def test_the_stream_of_an_unknown_task_is_refused(mesh):
    with pytest.raises(Refused, match="nothing"):
        next(mesh.client.handle("nothing").stream())


@pytest.mark.parametrize("start", [-1, 1.5, True, None, "", "3-abc", "3\n", "9" * 11])
def test_a_start_that_is_no_position_is_refused(start):
    with pytest.raises(ValueError, match="give a part number"):
        ResumingReader("task", None, start)


def told(first, parts):
    return {"source": "", "attempt": 1, "take": 1, "first": first, "parts": parts}


def test_a_shorter_answer_that_pauses_is_not_held_back():
    position = ResumingReader("task", None, 0).end(["a", "b", "c"])[-1].position
    reader = ResumingReader("task", None, position)
    assert reader.take(None) == reader.take(told(0, ["a", "May I?"])) == []
    assert shown(reader.take(None)) == [0, "a", "May I?"]


def test_a_result_that_is_no_list_is_the_only_part():
    assert shown(ResumingReader("task", str.upper, 0).end("all")) == ["ALL"]


@pytest.mark.parametrize("changed", [None, 5, PAGE_PARTS + 5])
def test_a_long_result_is_read_in_small_pages(changed):
    result, known = [str(n) for n in range(4 * PAGE_PARTS)], 2 * PAGE_PARTS + 1
    live = ResumingReader("task", None, 0)
    resumed = ResumingReader("task", None, live.take(told(0, result[:known]))[-1].position)
    if changed:
        result[changed] = "other"
    for reader, kept in ((live, changed), (resumed, 0)):
        pages = list(reader.last_pages(result))
        assert max(map(len, pages)) <= PAGE_PARTS
        events = shown([event for page in pages for event in page])
        assert events == ([kept, *result[kept:]] if changed else result[known:])


texts = st.lists(st.sampled_from("ab"), max_size=5)


@given(st.lists(st.tuples(texts, st.booleans(), st.booleans())), texts)
def test_a_reader_ends_with_the_result_however_often_it_reconnects(attempts, result):
    parts, position = [], "0"

    def apply(events):
        nonlocal position
        for event in events:
            if isinstance(event, Rewind):
                del parts[event.number :]
            else:
                parts.append(event.value)
                assert parts == current[: event.number + 1]
            position = event.position

    reader = ResumingReader("task", None, position)
    for current, pauses, reconnects in attempts:
        for first in range(0, len(current), 2):
            apply(reader.take(told(first, current[first : first + 2])))
        if pauses and current:
            apply(reader.take(None))
        if reconnects:
            reader = ResumingReader("task", None, position)
    current = result
    apply(reader.end(result))
    assert parts == result
