"""The asyncio tasks and timers that a skill leaves behind go on, as on a worker's loop."""

import asyncio
from pathlib import Path

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh, explore

agent = Agent("notifier")
sent: list[str] = []
tasks: list[asyncio.Future[None]] = []
lock = asyncio.Lock()


@pytest.fixture(autouse=True)
def _fresh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    sent.clear()
    tasks.clear()


async def send(text: str, seconds: float) -> None:
    async with lock:
        sent.append(f"{text} begins")
        await asyncio.sleep(seconds)
        assert text, "nothing to send"
        sent.append(f"{text} ends")


@agent.skill
async def notify(ctx: Context, text: str, seconds: float = 1) -> str:
    tasks.append(asyncio.create_task(send(text, seconds)))
    await asyncio.sleep(0.01)
    return ctx.peer


@agent.skill
async def remind(seconds: float) -> None:
    loop = asyncio.get_running_loop()
    loop.call_later(seconds, sent.append, "kept")
    loop.call_later(seconds, sent.append, "cancelled").cancel()


def test_a_timer_fires_on_time_in_a_wait_that_could_be_skipped() -> None:
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        mesh.client.call("remind", seconds=300)
        mesh.run_until(lambda: sent, timeout=5000)
        assert sent == ["kept"]
        assert round(mesh.now) == 300


def test_a_task_dies_with_its_peer() -> None:
    with LocalMesh(agents=agent, seed=1) as mesh:
        mesh.kill(mesh.client.call("notify", text="a"))
        mesh.run(5)
        assert sent == ["a begins"]


def test_tasks_go_on_and_keep_their_locks() -> None:
    @explore(agents=agent, runs=1, seed=1)
    def check(mesh: LocalMesh) -> None:
        mesh.client.call("notify", text="a")
        mesh.client.call("notify", text="b")
        mesh.run(5)
        assert sent == ["a begins", "a ends", "b begins", "b ends"]

    check()


def test_an_assertion_after_the_handler_has_ended_fails_the_run() -> None:
    @explore(agents=agent, runs=1, seed=1)
    def check(mesh: LocalMesh) -> None:
        mesh.client.call("notify", text="")
        mesh.run(5)

    with pytest.raises(AssertionError, match=r"an assertion failed in `notify`.*nothing to send"):
        check()


@agent.skill
async def call_back(asserts: bool) -> str:
    def fail(*_: object) -> None:
        raise (AssertionError if asserts else KeyError)("in a callback")

    asyncio.get_running_loop().call_later(0.1, fail)
    task = asyncio.create_task(asyncio.sleep(1))
    task.add_done_callback(fail)
    await task
    return "went on"


def test_an_error_in_a_callback_is_logged_and_the_handler_goes_on(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        assert mesh.client.call("call_back", asserts=False) == "went on"
    assert caplog.text.count("KeyError: 'in a callback'") == 2


def test_an_assertion_in_a_callback_fails_the_run() -> None:
    @explore(agents=agent, runs=1, seed=1, peers=1)
    def check(mesh: LocalMesh) -> None:
        mesh.client.call("call_back", asserts=True)

    with pytest.raises(AssertionError, match=r"an assertion failed in `call_back`.*in a callback"):
        check()
