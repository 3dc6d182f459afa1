"""Inline handlers, lazy workers and agent files, behind a real socket."""

from pathlib import Path

import pytest
import trio

from mesh import Agent
from mesh.client import Client, TaskFailed
from mesh.runtime import builtin_agent
from tests.support.clients.fake_peer import FakePeer, running_peer, until

INLINE = """
import trio
from mesh.agent import Agent, Context

agent = Agent("inline", loop="trio")


@agent.skill(inline=True, slots=1)
async def deep(ctx: Context, levels: int) -> int:
    return 0 if not levels else 1 + await ctx.call("deep", levels=levels - 1)


@agent.skill(inline=True)
async def swallows(seconds: float) -> str:
    try:
        await trio.sleep(seconds)
    finally:
        await trio.lowlevel.cancel_shielded_checkpoint()
    return "slept"


@agent.skill(inline=True)
def counts(ctx: Context, n: int) -> int:
    ctx.progress(1.0)
    return n


@agent.skill(inline=True, retries=0)
def blocks(ctx: Context) -> int:
    return ctx.call_sync("counts", n=1)


@agent.skill
def ordinary() -> str:
    return "from a worker"
"""


NEEDS_ASYNCIO = """
import asyncio
from mesh.agent import Agent

agent = Agent("asyncio-inline")


@agent.skill(inline=True)
async def needs_asyncio() -> str:
    await asyncio.sleep(0)
    return "from a worker, for the peer runs trio"
"""


def processes(peer: FakePeer) -> list[str]:
    assert peer.driver.host is not None
    return [process.state for process in peer.driver.host.processes]


def test_inline_skills_of_a_file_run_in_the_peer(tmp_path: Path) -> None:
    file = tmp_path / "inline_agent.py"
    file.write_text(INLINE)
    with running_peer(tmp_path, files=[str(file)]) as peer, Client(address=peer.socket) as client:
        wanted = {"deep", "swallows", "counts", "blocks", "ordinary"}
        until(lambda: wanted <= set(peer.driver.skills))
        assert client.submit("deep", levels=5).result(10) == 5
        assert client.submit("counts", n=7).result(5) == 7
        assert client.submit("ordinary").result(10) == "from a worker"
        with pytest.raises(TaskFailed, match="make it async"):
            client.call("blocks")
        handle = client.submit("swallows", seconds=30)
        handle.cancel()
        with pytest.raises(TaskFailed) as caught:
            handle.result(5)
        assert caught.value.state == "cancelled"


CURIOUS = """
from mesh.agent import Agent, Context

agent = Agent("curious", loop="trio")


@agent.skill(inline={inline}, retries=0)
async def ponders(ctx: Context) -> None:
    await ctx.board.sql("select 1")
"""


@pytest.mark.parametrize("inline", [True, False], ids=["inline", "worker"])
def test_what_a_stopped_handler_asked_is_given_up(tmp_path: Path, inline: bool) -> None:
    file = tmp_path / "curious.py"
    file.write_text(CURIOUS.format(inline=inline))
    with running_peer(tmp_path, files=[str(file)]) as peer, Client(address=peer.socket) as client:
        until(lambda: "ponders" in peer.driver.skills)
        handle = client.submit("ponders")
        assert peer.driver.ponders.wait(10)
        handle.cancel()
        assert peer.driver.has_given_up.wait(5)
        assert handle.outcome(5).state == "cancelled"


OWN_CLIENTS = """
from mesh import Agent, AsyncClient, Client

agent = Agent("own-clients", loop="trio")


@agent.skill(inline=True, retries=0)
async def descends(address: str, levels: int) -> int:
    if not levels:
        return 0
    async with AsyncClient(address=address) as client:
        return 1 + await client.call("descends", address=address, levels=levels - 1)


@agent.skill(inline=True, retries=0)
def stops_the_peer(address: str) -> int:
    return Client(address=address).call("descends", address=address, levels=0)
"""


def test_inline_handlers_with_clients_of_their_own_neither_deadlock_nor_stop_the_peer(
    tmp_path: Path,
) -> None:
    file = tmp_path / "own_clients.py"
    file.write_text(OWN_CLIENTS)
    with running_peer(tmp_path, files=[str(file)]) as peer, Client(address=peer.socket) as client:
        address = str(peer.socket)
        assert client.submit("descends", address=address, levels=3).result(10) == 3
        with pytest.raises(TaskFailed, match=r"an inline handler .* write `await ctx.call"):
            client.submit("stops_the_peer", address=address).result(10)


def test_an_inline_coroutine_for_asyncio_runs_in_a_worker_after_all(tmp_path: Path) -> None:
    file = tmp_path / "needs_asyncio.py"
    file.write_text(NEEDS_ASYNCIO)
    with running_peer(tmp_path, files=[str(file)]) as peer, Client(address=peer.socket) as client:
        until(lambda: "needs_asyncio" in peer.driver.skills)
        assert client.submit("needs_asyncio").result(10).startswith("from a worker")


def test_one_waiting_coroutine_does_not_hold_up_the_others(tmp_path: Path) -> None:
    agent, count = Agent("meeting", loop="trio"), 100
    came: list[int] = []
    all_came = trio.Event()

    @agent.skill(inline=True, slots=count)
    async def meet(n: int) -> int:
        came.append(n)
        if len(came) == count:
            all_came.set()
        await all_came.wait()
        return n

    with (
        running_peer(tmp_path, agents=(builtin_agent.agent, agent)) as peer,
        Client(address=peer.socket) as client,
    ):
        handles = [client.submit("meet", n=0)]
        until(lambda: came)
        assert client.submit("echo", n=1).result(20) == {"n": 1}
        handles += [client.submit("meet", n=n) for n in range(1, count)]
        assert [handle.result(20) for handle in handles] == list(range(count))


def test_the_probes_worker_starts_at_its_first_use_and_again_after_a_crash(
    tmp_path: Path,
) -> None:
    with running_peer(tmp_path) as peer, Client(address=peer.socket) as client:
        assert processes(peer) == ["asleep"]
        assert client.submit("hang", seconds=0.01).result(20) == 0.01
        until(lambda: processes(peer) == ["ready"])  # Its inline skills may still be loading.
        with pytest.raises(TaskFailed) as caught:
            client.options(retries=0).submit("crash").result(20)
        assert caught.value.kind == "WorkerCrashed"
        assert client.submit("hang", seconds=0.01).result(20) == 0.01


def test_a_file_that_cannot_be_imported_fails_with_its_words(tmp_path: Path) -> None:
    file = tmp_path / "broken_agent.py"
    file.write_text("raise RuntimeError('out of ink')\n")
    with running_peer(tmp_path, files=[str(file)]) as peer:
        assert peer.driver.host is not None
        process = peer.driver.host.processes[-1]
        assert process.state == "failed"
        assert "out of ink" in process.error


def test_two_workers_of_one_skill_add_up_their_slots(tmp_path: Path) -> None:
    text = 'from mesh.agent import Agent\na = Agent("a")\n@a.skill(slots=2)\ndef f() -> int:\n'
    text += "    import os\n    return os.getpid()\n"
    files = []
    for name in ("one", "two"):
        (tmp_path / f"{name}.py").write_text(text)
        files.append(str(tmp_path / f"{name}.py"))
    with running_peer(tmp_path, files=files) as peer, Client(address=peer.socket) as client:
        until(lambda: peer.driver.skills.get("f", (None, 0))[1] == 4)
        assert len(set(client.map("f", ({} for _ in range(64))))) == 2
