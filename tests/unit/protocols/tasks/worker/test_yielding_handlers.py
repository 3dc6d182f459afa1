"""Handlers that yield, and those who read them."""

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass

import pytest

from mesh import Agent, Context, NoRetry, Restart, TaskFailed
from mesh.local.requests.streams import StreamReader
from mesh.testing import LocalMesh
from protocols.tasks.worker import streams

agent = Agent("writers")


@dataclass
class Line:
    number: int


@agent.skill
async def write(ctx: Context, count: int, fails: bool = False) -> AsyncIterator[str]:
    for number in range(count):
        yield f"{ctx.attempt}.{number}"
        await ctx.sleep(1)
    if fails:
        raise NoRetry("out of ink")


@agent.skill
def lines(wrong: bool = False) -> Iterator[Line]:
    yield Line(1)
    yield "two" if wrong else Line(2)


@agent.workflow
async def chapters(ctx: Context) -> AsyncIterator[str]:
    for _ in range(2):
        async for part in ctx.stream(write, count=2):
            yield part
        await ctx.sleep(20)  # it is put away, and replayed


relays = Agent("relays")


@relays.skill
async def relay(ctx: Context, count: int) -> AsyncIterator[str | Restart]:
    async for part in ctx.stream("write", count=count):
        yield part


@pytest.fixture
def mesh():
    hosts = {"peer-1": [], "peer-2": relays, "peer-3": agent, "peer-4": agent}
    with LocalMesh(peers=4, agents=hosts, seed=5) as mesh:
        yield mesh


@pytest.mark.parametrize("skill", [write, relay])
def test_parts_come_as_they_are_yielded(mesh, skill):
    came = [(part, round(mesh.now)) for part in mesh.client.stream(skill, count=3)]
    assert came == [("1.0", 0), ("1.1", 1), ("1.2", 2)]
    assert mesh.now < 3.3


def test_the_result_is_the_list_of_parts_as_the_annotation_has_them(mesh):
    assert mesh.client.call(lines) == list(mesh.client.stream(lines)) == [Line(1), Line(2)]
    assert mesh.now < 0.5
    with pytest.raises(TaskFailed, match="part 1 does not match the declared type"):
        mesh.client.call(lines, wrong=True)


@pytest.mark.parametrize("skill", [write, relay])
def test_after_a_loss_the_reader_is_told_that_it_begins_again(mesh, skill):
    came = []
    for part in mesh.client.stream(skill, count=3):
        came.append(part)
        if part == "1.1":
            mesh.kill(mesh.running()[-1])
    assert came == ["1.0", "1.1", Restart(), "2.0", "2.1", "2.2"]


def test_a_reader_whose_home_dies_goes_on_where_it_was(mesh):
    came = []
    for part in mesh.client.stream(write, count=6):
        came.append((part, round(mesh.now)))
        if part == "1.1":
            mesh.kill("peer-1")
    assert came == [(f"1.{number}", number) for number in range(6)]


def test_a_workflow_that_is_replayed_says_nothing_twice(mesh):
    came = [(part, round(mesh.now)) for part in mesh.client.stream(chapters)]
    assert came == [("1.0", 0), ("1.1", 1), ("1.0", 22), ("1.1", 23)]


def test_an_error_follows_the_parts_before_it(mesh):
    parts = mesh.client.stream(write, count=1, fails=True)
    assert next(parts) == "1.0"
    with pytest.raises(TaskFailed, match="out of ink"):
        next(parts)


def test_who_leaves_early_cancels_the_task(mesh):
    for _ in mesh.client.stream(write, count=100):
        break
    mesh.run(1)
    assert [task["state"] for task in mesh.client.tasks()] == ["cancelled"]


def test_parts_for_which_a_peer_has_no_room_come_with_the_result(mesh, monkeypatch):
    monkeypatch.setattr(streams, "STREAMS_BYTES", 2 * streams.PART_BYTES)
    came = [(part, round(mesh.now)) for part in mesh.client.stream(write, count=3)]
    assert came == [("1.0", 0), ("1.1", 3), ("1.2", 3)]


def test_the_result_overrules_parts_that_were_made_up():
    reader = StreamReader("task", None)
    told = {
        "source": "",
        "attempt": 9,
        "take": 1,
        "first": 0,
        "parts": ["a", "lie"],
        "replay": False,
    }
    assert reader.take(told) == ["a", "lie"]
    assert reader.end(["a", "b"]) == [Restart(), "a", "b"]
