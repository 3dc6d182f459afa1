"""Whatever a handler raises, returns, logs or prints, its attempt ends and its slot is free."""

import errno
import io
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mesh.agent.failures import error_text
from mesh.agent.masking.redaction import CleanStream
from mesh.agent.process.execution import ERROR_TEXT_LIMIT, end_with_error
from mesh.client import Client, TaskFailed
from mesh.local.ipc.codec import for_peer, pack
from mesh.local.messages import Ended
from tests.support.clients.fake_peer import FakePeer, running_peer
from tests.support.processes.rig import until
from tests.support.workers.endings import ENDINGS, Endless

SKILLS = """
from mesh.agent import Agent, Context
from tests.support.workers.endings import ENDINGS, say
{imports}

agent = Agent("{name}", loop="{loop}")


@agent.skill(name="{name}", retries=0, slots=2{options})
{a}def ends(ctx: Context, how: str):
    {pause}
    return ENDINGS[how]()


@agent.skill(name="{name}-says", retries=0{options})
{a}def says(ctx: Context) -> str:
    say(ctx)
    return "said"
"""
BREAKERS = """
import asyncio
import os
import sys
from mesh.agent import Agent, Context

agent = Agent("breakers")


async def leave():
    sys.exit(3)


@agent.skill(retries=0)
async def breaks(how: str) -> str:
    loop = asyncio.get_running_loop()
    if how == "exit in a task that is awaited":
        await asyncio.gather(asyncio.sleep(0), leave())
    elif how == "exit in a task that is left":
        loop.create_task(leave())
    elif how == "stop the loop":
        loop.stop()
    await asyncio.sleep(0.01)
    return how


@agent.skill(retries=0)
async def exits_when_stopped(ctx: Context) -> None:
    try:
        ctx.progress(0, "began")
        await asyncio.sleep(60)
    finally:
        sys.exit(4)


@agent.skill
async def beside() -> int:
    await asyncio.sleep(0.1)
    return os.getpid()
"""
KINDS = {
    "plain": {"loop": "asyncio"},
    "asyncio": {
        "loop": "asyncio", "a": "async ", "imports": "import asyncio",
        "pause": "await asyncio.sleep(0)",
    },
    "trio": {
        "loop": "trio", "a": "async ", "imports": "import trio", "pause": "await trio.sleep(0)",
    },
    "inline": {"loop": "trio", "options": ", inline=True"},
    "inline-async": {
        "loop": "trio", "options": ", inline=True", "a": "async ", "imports": "import trio",
        "pause": "await trio.sleep(0)",
    },
}  # fmt: skip
USUAL = {"a": "", "imports": "", "pause": "", "options": ""}


@pytest.fixture(scope="module")
def peer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[FakePeer]:
    folder = tmp_path_factory.mktemp("ends")
    files = []
    for name, fields in KINDS.items():
        file = folder / f"{name.replace('-', '_')}_agent.py"
        file.write_text(SKILLS.format(**{**USUAL, "name": name, **fields}))
        files.append(str(file))
    breakers = folder / "breakers.py"
    breakers.write_text(BREAKERS)
    with running_peer(folder, files=[*files, str(breakers)]) as running:
        yield running


@pytest.fixture(scope="module")
def client(peer: FakePeer) -> Iterator[Client]:
    with Client(address=peer.socket) as connected:
        yield connected


@pytest.mark.parametrize("kind", KINDS)
def test_every_ending_ends_its_attempt_alone(client: Client, kind: str) -> None:
    handles = {how: client.submit(kind, how=how) for how in ENDINGS}
    ended = {how: handle.outcome(30) for how, handle in handles.items()}
    kinds = {how: end.error.kind for how, end in ended.items() if isinstance(end.error, TaskFailed)}
    assert {how for how in ended if how not in kinds} == {"prints", "changing"}
    assert {how for how, kind in kinds.items() if kind == "WorkerCrashed"} == set()
    assert (kinds["no text"], kinds["exit"], kinds["odd base"]) == ("Numbered", "SystemExit", "Odd")
    # Both slots are free.
    assert [client.submit(kind, how="prints").result(10) for _ in range(4)] == ["printed"] * 4


@pytest.mark.parametrize("kind", KINDS)
def test_what_a_handler_says_is_no_reason_for_a_failure(client: Client, kind: str) -> None:
    assert client.submit(f"{kind}-says").result(10) == "said"


def test_an_error_whose_text_never_ends_is_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(error_text, "TEXT_S", 0.05)
    asked_by = []

    class Asked(Endless):
        def __str__(self) -> str:
            asked_by.append(threading.current_thread())
            return super().__str__()

    end = end_with_error(1, 0, Asked())
    assert end.error_message.startswith("<Asked that did not say what it is")
    for thread in asked_by:
        thread.join(30)
        assert not thread.is_alive(), "nobody goes on asking it"


@pytest.mark.parametrize(
    ("how", "kind"),
    [
        ("exit in a task that is awaited", "SystemExit"),
        ("exit in a task that is left", ""),
        ("stop the loop", ""),
    ],
)
def test_a_handler_that_breaks_the_event_loop_ends_without_the_others(
    client: Client, how: str, kind: str
) -> None:
    pid = client.call("beside")
    beside = client.submit("beside")
    ended = client.submit("breaks", how=how).outcome(10)
    assert (ended.error.kind if isinstance(ended.error, TaskFailed) else "") == kind
    assert beside.result(10) == pid


def test_a_handler_that_exits_while_it_is_being_stopped_ends_without_the_others(
    peer: FakePeer, client: Client
) -> None:
    pid = client.call("beside")
    stopped = client.submit("exits_when_stopped")
    until(lambda: peer.driver.tasks[stopped.id].progress, "the handler to begin")
    stopped.cancel()
    with pytest.raises(TaskFailed, match="cancelled"):
        stopped.result(10)
    assert client.submit("beside").result(10) == pid


def test_a_lone_surrogate_in_an_error_is_reported_escaped(client: Client) -> None:
    with pytest.raises(TaskFailed, match=r"ValueError: cut \\ud83d"):
        client.call("plain", how="half a letter")


def test_a_log_that_is_closed_or_full_disturbs_nobody() -> None:
    class Full(io.StringIO):
        def write(self, text: str) -> int:
            raise OSError(errno.ENOSPC, "no space left")

    kept = io.StringIO()
    log = CleanStream(kept)
    log.close()
    print("still here", file=log)
    assert kept.getvalue() == "still here\n"
    print("lost", file=CleanStream(Full()), flush=True)


errors = st.sampled_from(
    [make for make in ENDINGS.values() if make.__qualname__ == "raises.<locals>.end"]
)


def _raised(make: Any) -> BaseException:
    try:
        make()
    except BaseException as error:  # noqa: BLE001  # that is what it is for
        return error
    raise AssertionError


@settings(max_examples=60, deadline=None, database=None)
@given(
    st.lists(
        st.tuples(errors, st.sampled_from(["cause", "context", "group"])), min_size=1, max_size=6
    )
)
def test_the_end_of_any_error_can_be_written(nested: list[Any]) -> None:
    error: BaseException | None = None
    for make, how in nested:
        outer = _raised(make)
        if how == "cause":
            BaseException.__setattr__(outer, "__cause__", error)
        elif how == "context":
            BaseException.__setattr__(outer, "__context__", error)
        elif error is not None:
            outer = BaseExceptionGroup("all", [outer, error])
        error = outer
    assert error is not None
    end = end_with_error(1, 0, error)
    (told,) = for_peer().feed(pack(Ended(ends=[end])))
    assert isinstance(told, Ended)
    assert told.ends[0].status == "failed"
    assert len(told.ends[0].error_message) <= ERROR_TEXT_LIMIT
