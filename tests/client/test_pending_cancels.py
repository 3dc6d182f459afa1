"""A client that ends right after an interrupted call still delivers the cancel, or warns."""

import signal
import subprocess
import sys
import time

import anyio
import pytest

from mesh.client import AsyncClient, Client, ConnectionLost, transport
from mesh.local.codec import encode_value
from mesh.local.messages import Accepted, Answer
from protocols.errors import Refused
from protocols.tasks.commands import CancelTasks
from tests.client.gates import gated_peer
from tests.client.test_async_lifetimes import once_accepted
from tests.client.test_drawn_keys import Talk
from tests.client.test_interruptions import Interrupted, cancelled, interrupt, signalled
from tests.processes.rig import PATIENCE_S, until

FOR_EVER = 10**9
NEVER_CLOSES = """
import sys
from mesh.client import Client

client = Client(address=sys.argv[1])
client.call("sleep", seconds=30)
"""


@pytest.fixture
def peer(tmp_path):
    with gated_peer(tmp_path) as running:
        yield running


def refuse_cancels(peer, count):
    submit, refusals = peer.driver.submit, iter(range(count))

    def refusing(command):
        if isinstance(command, CancelTasks) and next(refusals, None) is not None:
            raise Refused("Busy", "too much at once", 10_000_000)
        submit(command)

    peer.driver.submit = refusing


def interrupt_and_close(peer):
    with (
        Client(address=peer.socket) as client,
        pytest.raises(Interrupted),
        signalled(interrupt, lambda: peer.driver.executions),
    ):
        client.call("sleep", seconds=30)
    client.close()


def cancel_and_close(peer, backend):
    async def main():
        async with anyio.create_task_group() as group, AsyncClient(address=peer.socket) as client:
            group.start_soon(once_accepted, peer, client, group.cancel_scope.cancel)
            await client.call("sleep", seconds=30)

    anyio.run(main, backend=backend)


def end_a_call(peer, kind):
    if kind == "blocking":
        interrupt_and_close(peer)
    else:
        cancel_and_close(peer, kind)


@pytest.mark.parametrize("kind", ["blocking", "asyncio", "trio"])
def test_closing_repeats_a_cancel_that_the_peer_was_too_busy_for(peer, kind, caplog):
    refuse_cancels(peer, 3)
    end_a_call(peer, kind)
    assert cancelled(peer) == list(peer.driver.tasks)
    assert not caplog.messages


@pytest.mark.parametrize("kind", ["blocking", "asyncio", "trio"])
def test_closing_gives_up_and_warns_once_if_the_peer_stays_busy(peer, kind, caplog, monkeypatch):
    monkeypatch.setattr(transport, "CANCELS_S", 0.1)
    refuse_cancels(peer, FOR_EVER)
    end_a_call(peer, kind)
    (task,), (warning,) = peer.driver.tasks, caplog.messages
    assert "may still be running" in warning
    assert task in warning


def test_a_program_that_never_closes_its_client_repeats_the_cancel_as_it_exits(peer):
    refuse_cancels(peer, 3)
    command = [sys.executable, "-c", NEVER_CLOSES, peer.socket]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as program:
        until(lambda: peer.driver.executions, "the call to start")
        time.sleep(0.1)  # The signal should find the program waiting, not reading.
        program.send_signal(signal.SIGINT)
        _, said = program.communicate(timeout=PATIENCE_S)
    assert cancelled(peer) == list(peer.driver.tasks)
    assert said.endswith("KeyboardInterrupt\n")


def test_another_interrupt_ends_the_wait_and_still_closes_the_client(peer, caplog, monkeypatch):
    monkeypatch.setattr(transport, "CANCELS_S", PATIENCE_S)
    refuse_cancels(peer, FOR_EVER)
    client = Client(address=peer.socket)
    with pytest.raises(Interrupted), signalled(interrupt, lambda: peer.driver.executions):
        client.call("sleep", seconds=30)
    with pytest.raises(Interrupted), signalled(interrupt, lambda: True):
        client.close()
    assert len(caplog.messages) == 1
    with pytest.raises(ConnectionLost, match="closed"):
        client.call("echo", n=1)


def test_a_cancel_is_pending_while_the_id_of_its_task_is_not_known_yet():
    talk = Talk()
    entry = talk.submit(is_awaited=True)
    request = talk.said().request
    assert not talk.core.pending_cancels()
    talk.core.give_up(entry)
    assert talk.core.pending_cancels() == [f"the task with the key {entry.key!r}"]
    talk.core.receive(Accepted(request=request, tasks=["id"]))
    assert talk.core.pending_cancels() == ["task id"]
    talk.core.receive(Answer(request=talk.said().request, value=encode_value("cancelled")))
    assert not talk.core.pending_cancels()
