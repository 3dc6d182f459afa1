"""The skills behind LangGraph's checkpointer and store are masked, and are not offered as tools."""

import asyncio
import json

import pytest

import mesh
from mesh.agent.masking.redaction import SensitiveValues, redactor, using
from mesh.integrations.langgraph import MeshSaver, MeshStore
from mesh.integrations.mcp.offer import Offer
from mesh.local.ipc.codec import encode_value
from mesh.local.values.sensitive import MASK, Marks

agent = mesh.Agent("a")
threads = agent.actor("chat", key="store")
MeshSaver(threads)
MeshStore(agent)
INTERNAL = [skill.name for skill in agent.skills.values()]


@threads.handler
async def chat(ctx: mesh.Context, store: str, encoded_request: str) -> None:
    pass


SIGNATURES = {skill.name: skill.signature for skill in agent.skills.values()}


class Catalogue:
    grant = None

    async def ask(self, verb, about=None):
        if verb == "skills":
            return [{"skill": name} for name in SIGNATURES]
        schema = json.loads(SIGNATURES[about["skill"]].input_schema)
        return {"version": "1", "description": "", "input_schema": schema}


@pytest.mark.parametrize("name", INTERNAL)
def test_a_payload_is_masked_without_taking_a_place_in_the_redactor(name):
    signature, payload = SIGNATURES[name], "cGF5bG9hZA=="
    inputs = {"store": "ada", "encoded_request": payload}
    assert Marks(signature.input_schema).masked(inputs) == {**inputs, "encoded_request": MASK}
    if name != "store.write_items":
        assert Marks(signature.output_schema).masked(payload) == MASK
        assert signature.write_output(payload) == encode_value(payload)
    with using(SensitiveValues()):
        assert signature.read_input(encode_value(inputs)) == inputs
        assert redactor.clean(payload) == payload


@pytest.mark.parametrize(
    ("patterns", "tool"),
    [([], "chat"), (["chat*"], "chat"), (["store.read_items"], "store_read_items")],
)
def test_only_its_full_name_offers_an_internal_skill(patterns, tool):
    assert list(asyncio.run(Offer(patterns).tools(Catalogue()))) == [tool]
