"""A workflow and the store's turns, as commit cc0032d2 recorded them, replay without new steps.

`record` wrote the histories, with the source and the test rigs of that commit.
"""

import base64
import json
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import msgspec

from mesh import Agent
from mesh.integrations.langgraph import MeshStore, store_actor
from mesh.local.messages import KeptStep
from tests.support.frameworks.attempts import Workflow
from tests.support.frameworks.turns import Turn

FILE = Path(__file__).with_name("store_histories.json")
HANDLERS = {"store.write_items": store_actor.write, "store.read_items": store_actor.read}


async def embed(texts):
    return [[3.0, 4.0] for _ in texts]


STORE = MeshStore(Agent("a"), index={"dims": 2, "embed": embed})


async def remember(ctx):
    await STORE.aput(("users", "ada"), "drink", {"is": "tea"})
    return [each.value for each in await STORE.asearch(("users",), query="?", filter={"is": "tea"})]


def test_recorded_runs_replay():
    for skill, inputs, packed, result in json.loads(FILE.read_text()):
        run = Turn(partial(HANDLERS[skill], **inputs)) if skill else Workflow(remember)
        steps = msgspec.msgpack.decode(base64.b64decode(packed), type=list[KeptStep])
        run.steps, run.mesh_version = {step.place: step for step in steps}, 0
        run.ended = list(run.steps)
        assert (run.run(), len(run.steps)) == (result, len(steps))


def record():
    def noted(run, skill, inputs):
        result = run.run()
        packed = base64.b64encode(msgspec.msgpack.encode(run.history())).decode()
        histories.append([skill, inputs, packed, result])
        return result

    def call(skill, **inputs):
        turns.append(Turn(partial(HANDLERS[skill], **inputs), turns[-1]))
        return thread.submit(noted, turns[-1], skill, inputs).result()

    histories, turns = [], [None]
    with ThreadPoolExecutor(1) as thread:
        noted(Workflow(remember, **{skill: partial(call, skill) for skill in HANDLERS}), "", {})
    FILE.write_text(json.dumps(histories, indent=1) + "\n")


if __name__ == "__main__":
    record()
