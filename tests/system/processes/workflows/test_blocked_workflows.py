"""A workflow is cancelled while a handler blocks the event loop of its worker."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mesh.client import Client
from tests.support.processes.rig import local_mesh, until

pytestmark = pytest.mark.slow

SOURCE = """
import sys, threading, time
from pathlib import Path

import anyio

from mesh import Agent, Context
from mesh.agent.process.blocked_replays import CHECKS_LIMIT
from mesh.local.messages import Kept, Stop
from mesh.runtime.workers.host import STOP_GRACE_S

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
        worker.WAITING_S = 0.02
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


@agent.workflow
async def stuck(ctx: Context, ledger: str, where: str) -> None:
    async def block_for_ever() -> None:
        if Path(ledger + ".blocks").exists():
            time.sleep(3600)

    await ctx.step(note, ledger, "book")
    ctx.compensate(note, ledger, "unbook")
    if where == "handler":
        await block_for_ever()
    else:
        async with anyio.create_task_group() as group:
            group.start_soon(block_for_ever)
    await ctx.receive("go")


@agent.workflow
async def slow_undo(ctx: Context, ledger: str) -> None:
    async def unbook() -> None:
        time.sleep(1.5 * CHECKS_LIMIT * worker.WAITING_S)
        await note(ledger, "unbook")

    ctx.compensate(unbook)
    await ctx.receive("go")


@agent.workflow
async def pauses_in_replay(ctx: Context, ledger: str, blocks: bool) -> None:
    ctx.compensate(note, ledger, "unbook")
    if Path(ledger + ".pauses").exists():
        await note(ledger, "replaying")
        if blocks:
            time.sleep(CHECKS_LIMIT * worker.WAITING_S / 3)
        else:
            await anyio.sleep(0.5)
    await ctx.receive("go")


@agent.skill
async def blocks_beside_replay(ledger: str) -> None:
    async def block() -> None:
        await note(ledger, "watching")
        while "replaying" not in Path(ledger).read_text():
            await anyio.sleep(0.01)
        time.sleep(2 * CHECKS_LIMIT * worker.WAITING_S)

    async with anyio.create_task_group() as group:
        group.start_soon(block)


@agent.skill
async def blocks_beyond_a_stop(ledger: str) -> None:
    await block_until_cancelled(ledger)
    time.sleep(1.5 * STOP_GRACE_S)
    await note(ledger, "done")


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


@pytest.mark.parametrize("skill", ["without_undo", "in_handler", "in_branch"])
def test_no_step_begins_after_a_cancel_that_came_while_the_loop_was_blocked(client, ledger, skill):
    run = client.submit(skill, ledger=str(ledger))
    until(lambda: "blocking" in ledger.read_text(), "it to block")
    run.cancel()
    assert run.outcome(30).state == "cancelled"
    client.call("barrier")
    undone = [] if skill == "without_undo" else ["unbook"]
    assert ledger.read_text().split() == ["book", "blocking", *undone]


@pytest.mark.parametrize("where", ["handler", "own task"])
def test_a_run_whose_replay_blocks_ends_and_a_redrive_runs_its_undo_steps(client, ledger, where):
    run = client.submit("stuck", ledger=str(ledger), where=where)
    until(lambda: client.task(run.id)["state"] == "waiting", "it to be suspended")
    Path(f"{ledger}.blocks").touch()
    run.cancel()
    outcome = run.outcome(30)
    assert outcome.state == "cancelled"
    error = str(outcome.error)
    for part in ("undo steps did not finish", "travel.py:", "in block_for_ever", "mesh redrive"):
        assert part in error
    assert ledger.read_text().split() == ["book"]

    Path(f"{ledger}.blocks").unlink()
    client.call("barrier")
    client.redrive(run.id)
    until(lambda: ledger.read_text().split() == ["book", "unbook"], "its undo step")


def test_an_undo_step_may_block_for_longer_than_a_replay(client, ledger) -> None:
    run = client.submit("slow_undo", ledger=str(ledger))
    until(lambda: client.task(run.id)["state"] == "waiting", "it to be suspended")
    run.cancel()
    assert "undo steps" not in str(run.outcome(30).error)
    assert ledger.read_text().split() == ["unbook"]


def pausing_runs(client: Client, ledger: Path, count: int, *, blocks: bool) -> list:
    """Return suspended runs whose next replay pauses."""
    runs = [
        client.submit("pauses_in_replay", ledger=str(ledger), blocks=blocks) for _ in range(count)
    ]
    until(lambda: all(client.task(run.id)["state"] == "waiting" for run in runs), "all to wait")
    Path(f"{ledger}.pauses").touch()
    return runs


def test_a_replay_is_not_blamed_when_another_task_blocks_the_loop(client, ledger) -> None:
    (run,) = pausing_runs(client, ledger, 1, blocks=False)
    other = client.submit("blocks_beside_replay", ledger=str(ledger))
    until(lambda: "watching" in ledger.read_text(), "the other task to start")
    run.cancel()
    assert "undo steps" not in str(run.outcome(30).error)
    assert other.outcome(30).state == "done"
    assert ledger.read_text().split() == ["watching", "replaying", "unbook"]


def test_replays_that_each_block_briefly_are_not_added_up(client, ledger) -> None:
    runs = pausing_runs(client, ledger, 10, blocks=True)
    for run in runs:
        run.cancel()
    assert not [run for run in runs if "undo steps" in str(run.outcome(30).error)]
    assert ledger.read_text().split().count("unbook") == len(runs)


def test_a_task_that_expires_behind_a_blocked_loop_gets_no_other_task_killed(client, ledger):
    healthy = client.submit("blocks_beyond_a_stop", ledger=str(ledger))
    until(lambda: "blocking" in ledger.read_text(), "it to block")
    assert client.options(deadline=1).submit("barrier").outcome(30).state == "expired"
    outcome = healthy.outcome(30)
    assert (outcome.state, outcome.attempts) == ("done", 1)
