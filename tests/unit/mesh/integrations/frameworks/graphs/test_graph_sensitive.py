"""A graph's records are encoded, and `mesh steps` must not show a sensitive input in them."""

import base64
import contextlib
import zlib
from typing import Annotated, Any, TypedDict

import msgspec
import pytest
from langgraph.graph import START, StateGraph

from mesh import Agent, Context, Sensitive
from mesh.integrations.langgraph import MeshSaver, stream_graph
from mesh.local.values.sensitive import MASK
from mesh.testing import LocalMesh


class State(TypedDict):
    secret: Any


agent = Agent("door")
threads = agent.actor("door", key="name")
builder = StateGraph(State).add_node("check", lambda state: state).add_edge(START, "check")
alone, in_thread = builder.compile(MeshSaver()), builder.compile(MeshSaver(threads))


async def run(graph, secret):
    async for _ in stream_graph(graph, {"secret": secret}, stream_mode="values"):
        pass


@agent.workflow
async def enter(ctx: Context, name: str, secret: Annotated[str | int, Sensitive]) -> None:
    await run(alone, secret)


@threads.handler
async def knock(ctx: Context, name: str, secret: Annotated[str | int, Sensitive]) -> None:
    await run(in_thread, secret)


@threads.handler
async def keep_photo(ctx: Context, name: str, secret: Annotated[int, Sensitive]) -> None:
    await ctx.memory.set("photo", b"\xff\xd8" + msgspec.msgpack.encode(secret))


@agent.workflow
async def greet(ctx: Context, name: str, secret: str) -> None:
    await run(alone, secret)


def readable(shown):
    """Return all that somebody gets out of a value by decoding its texts and bytes."""
    if isinstance(shown, dict | list):
        return b"".join(map(readable, shown.values() if isinstance(shown, dict) else shown))
    data = shown if isinstance(shown, bytes) else msgspec.msgpack.encode(shown)
    with contextlib.suppress(TypeError, ValueError, zlib.error):
        data += (decoded := base64.b64decode(shown, validate=True))
        data += zlib.decompress(decoded)
    return data


def steps_of(skill, secret):
    with LocalMesh(peers=1, agents=agent) as mesh:
        task = mesh.client.submit(skill, name="ada", secret=secret)
        task.result()
        memory = mesh.client.actor("door", "ada") if skill in (knock, keep_photo) else None
        return mesh.client.steps(task.id), memory


@pytest.mark.parametrize("skill", [enter, knock])
@pytest.mark.parametrize("secret", ["hunter2-swordfish", "q7z", 4711])
def test_no_record_of_a_graph_shows_a_sensitive_input(skill, secret):
    steps, memory = steps_of(skill, secret)
    assert {step["value"] for step in steps if step["name"] == "chunks"} == {MASK}
    assert msgspec.msgpack.encode(secret) not in readable([steps, memory])


def test_the_records_of_a_run_without_sensitive_values_are_shown():
    steps, _ = steps_of(greet, "hunter2-swordfish")
    for name in ("checkpoint", "chunks"):
        assert b"hunter2-swordfish" in readable([it for it in steps if it["name"] == name])


def test_other_bytes_are_not_masked_for_holding_a_short_value_by_chance():
    _, memory = steps_of(keep_photo, 4711)
    assert b"\xff\xd8" in readable(memory)
