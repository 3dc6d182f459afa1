"""A workflow is cancelled while a handler blocks the event loop of its worker."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mesh.client import Client
from tests.processes.rig import local_mesh, until

pytestmark = pytest.mark.slow

SOURCE = """
import sys, threading
from pathlib import Path

from mesh import Agent, Context
from mesh.local.messages import Kept, Stop

agent = Agent("travel", loop=LOOP)
has_read_cancel = threading.Event()


def receive(self, message):
    really_receive(self, message)
    steps = message.steps if isinstance(message, Kept) else []
    if isinstance(message, Stop) or any(s.place == "undo" and s.state != "open" for s in steps):
        has_read_cancel.set()


for worker in (sys.modules.get(name) for name in ("__main__", "mesh.agent.worker")):
    if hasattr(worker, "Worker"):
        really_receive, worker.Worker._receive = worker.Worker._receive, receive
        break


async def note(ledger: str, line: str) -> None:
    with open(ledger, "a") as file:
        print(line, file=file)


async def block_until_cancelled(ledger: str) -> None:
    if "blocking" not in Path(ledger).read_text():
        has_read_cancel.clear()
        await note(ledger, "blocking")
        has_read_cancel.wait()


@agent.workflow
async def without_undo(ctx: Context, ledger: str) -> None:
    await ctx.step(note, ledger, "book")
    await block_until_cancelled(ledger)
    await ctx.step(note, ledger, "pay")


@agent.workflow
async def in_handler(ctx: Context, ledger: str) -> None:
    await ctx.step(note, ledger, "book")
    ctx.compensate(note, ledger, "unbook")
    await block_until_cancelled(ledger)
    await ctx.step(note, ledger, "pay")


@agent.workflow
async def in_branch(ctx: Context, ledger: str) -> None:
    await ctx.step(note, ledger, "book")
    ctx.compensate(note, ledger, "unbook")
    await ctx.gather(ctx.step(block_until_cancelled, ledger), ctx.step(note, ledger, "pay"))


@agent.skill
async def barrier() -> None:
    pass
"""


@pytest.fixture(scope="module", params=["asyncio", "trio"])
def client(request, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    folder = tmp_path_factory.mktemp("b")
    source = folder / "travel.py"
    source.write_text(SOURCE.replace("LOOP", repr(request.param)))
    with local_mesh(folder, 1, [str(source)]) as mesh, mesh.client() as connected:
        yield connected


@pytest.fixture
def ledger(tmp_path: Path) -> Path:
    (tmp_path / "ledger").touch()
    return tmp_path / "ledger"


@pytest.mark.parametrize("skill", ["without_undo", "in_handler", "in_branch"])
def test_no_step_begins_after_a_cancel_that_came_while_the_loop_was_blocked(client, ledger, skill):
    run = client.submit(skill, ledger=str(ledger))
    until(lambda: "blocking" in ledger.read_text(), "it to block")
    run.cancel()
    assert run.outcome(30).state == "cancelled"
    client.call("barrier")
    undone = [] if skill == "without_undo" else ["unbook"]
    assert ledger.read_text().split() == ["book", "blocking", *undone]
