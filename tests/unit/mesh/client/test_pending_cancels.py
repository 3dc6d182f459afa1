"""A client that ends right after an interrupted call still delivers the cancel, or warns."""

import asyncio
import gc
import signal
import subprocess
import sys
import time

import anyio
import pytest

from mesh.client import AsyncClient, Client, ConnectionLost, core, transport
from mesh.local.errors import Refused as ClientRefused
from mesh.local.ipc.codec import encode_value
from mesh.local.messages import Accepted, Answer
from protocols.errors import Refused
from protocols.tasks.commands import CancelTasks
from tests.support.clients.interruptions import (
    Interrupted,
    accepted,
    cancelled,
    interrupt,
    once_accepted,
    signalled,
)
from tests.support.processes.rig import PATIENCE_S, until
from tests.unit.mesh.client.gates import gated_peer
from tests.unit.mesh.client.scripted_core import Talk

FOR_EVER = 10**9
NEVER_CLOSES = """
import sys
from mesh.client import Client

client = Client(address=sys.argv[1])
client.call("sleep", seconds=30)
"""


@pytest.fixture(scope="module", autouse=True)
def without_garbage():
    """Otherwise asyncio may log the abandoned tasks of earlier tests while these read the log."""
    gc.collect()


def refuse_cancels(peer, count, kind="Busy"):
    submit, refusals = peer.driver.submit, iter(range(count))

    def refusing(command):
        if isinstance(command, CancelTasks) and next(refusals, None) is not None:
            raise Refused(kind, "not now", 10_000_000)
        submit(command)

    peer.driver.submit = refusing


def interrupt_and_close(peer):
    with (
        Client(address=peer.socket) as client,
        pytest.raises(Interrupted),
        signalled(interrupt, accepted(peer, client)),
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


@pytest.mark.parametrize("refusal", ["Busy", "Unavailable"])
@pytest.mark.parametrize("kind", ["blocking", "asyncio", "trio"])
def test_closing_repeats_a_cancel_that_the_peer_refused_for_now(peer, kind, refusal, caplog):
    refuse_cancels(peer, 3, refusal)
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
    with pytest.raises(Interrupted), signalled(interrupt, accepted(peer, client)):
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


@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_closing_warns_of_a_cancel_that_is_no_longer_repeated(peer, kind, caplog):
    refuse_cancels(peer, FOR_EVER, "Unavailable")
    end_a_call(peer, kind)
    (task,), (warning,) = peer.driver.tasks, caplog.messages
    assert task in warning


def accepted_and_given_up(talk):
    entry = talk.submit(is_awaited=True)
    talk.core.receive(Accepted(request=talk.said().request, tasks=["id"]))
    talk.core.give_up(entry)


def test_a_cancel_is_repeated_a_limited_number_of_times_while_there_is_no_leader():
    talk = Talk()
    accepted_and_given_up(talk)
    for _ in range(1 + core.CANCEL_REPEATS_LIMIT):
        talk.refuse("Unavailable", retry_ms=-1)
        talk.wait(core.CANCEL_RETRY_S)
    assert not talk.core.has_outgoing
    assert not talk.core.pending_cancels()
    assert talk.core.unconfirmed_cancels() == ["task id"]


def test_a_cancel_stays_unconfirmed_if_new_connections_are_refused():
    talk = Talk()
    accepted_and_given_up(talk)
    talk.core.disconnected()
    talk.core.refuse_requests(ClientRefused("Unavailable", "not now"))
    assert talk.core.unconfirmed_cancels() == ["task id"]


@pytest.mark.parametrize("is_given_up_first", [True, False])
@pytest.mark.parametrize(
    "lose_answer",
    [lambda talk: talk.core.disconnected(), lambda talk: talk.refuse("Unconfirmed")],
    ids=["disconnected", "unconfirmed"],
)
def test_a_cancel_stays_unconfirmed_if_the_id_of_its_task_never_comes(
    lose_answer, is_given_up_first
):
    talk = Talk()
    entry = talk.submit(is_awaited=True)
    if is_given_up_first:
        talk.core.give_up(entry)
    lose_answer(talk)
    talk.core.give_up(entry)
    talk.core.connected("bert")
    assert not talk.core.pending_cancels()
    assert talk.core.unconfirmed_cancels() == [f"the task with the key {entry.key!r}"]


def test_a_call_that_no_peer_has_taken_needs_no_cancel():
    talk = Talk()
    entry = talk.submit(is_awaited=True)
    talk.refuse("Busy")
    talk.core.give_up(entry)
    talk.core.disconnected()
    assert not talk.core.unconfirmed_cancels()


def test_lost_cancels_are_limited_and_are_not_inherited_by_a_child():
    talk = Talk()
    for _ in range(core.LOST_CANCELS_LIMIT + 1):
        talk.core.give_up(talk.submit(is_awaited=True))
    talk.core.disconnected()
    assert len(talk.core.unconfirmed_cancels()) == core.LOST_CANCELS_LIMIT
    talk.core.forked("child")
    assert not talk.core.unconfirmed_cancels()


@pytest.mark.parametrize("refusals", [0, 3])
@pytest.mark.parametrize("cleanup_s", [0, 0.05])
def test_the_end_of_asyncio_run_cancels_the_call_of_a_background_task(
    peer, refusals, cleanup_s, caplog
):
    refuse_cancels(peer, refusals)

    async def call(client):
        async with client:
            try:
                await client.call("sleep", seconds=30)
            finally:
                if cleanup_s:  # The client's own tasks then end before it is closed.
                    await asyncio.sleep(cleanup_s)

    async def main():
        client = AsyncClient(address=peer.socket)
        background = asyncio.create_task(call(client))
        await once_accepted(peer, client, lambda: None)
        return background

    assert asyncio.run(main()).cancelled()
    assert not caplog.messages
    assert set(cancelled(peer)) == set(peer.driver.tasks)


def test_closing_twice_does_not_cancel_a_call_that_the_first_close_has_ended(peer, caplog):
    async def main():
        async with AsyncClient(address=peer.socket) as client:
            call = asyncio.create_task(client.call("sleep", seconds=30))
            await once_accepted(peer, client, lambda: None)
            await client.aclose()
            with pytest.raises(ConnectionLost):
                await call

    asyncio.run(main())
    assert not cancelled(peer)
    assert not caplog.messages


def test_a_signal_handler_that_closes_the_client_leaves_the_call_running(peer, caplog):
    def close_and_raise():
        client.close()
        raise Interrupted

    with (
        Client(address=peer.socket) as client,
        pytest.raises(Interrupted),
        signalled(close_and_raise, lambda: peer.driver.executions),
    ):
        client.call("sleep", seconds=30)
    assert not cancelled(peer)
    assert not caplog.messages


def test_clients_take_turns_to_repeat_their_cancels_at_exit(tmp_path, caplog):
    tries = {}

    def refuse_until_both_were_repeated(peer):
        submit, tries[peer.socket] = peer.driver.submit, 0

        def refusing(command):
            if isinstance(command, CancelTasks):
                tries[peer.socket] += 1
                if min(tries.values()) < 2:
                    raise Refused("Busy", "not now", 10_000_000)
            submit(command)

        peer.driver.submit = refusing

    with (
        gated_peer(tmp_path, "peer-1") as first,
        gated_peer(tmp_path, "peer-2") as second,
        Client(address=first.socket) as one,
        Client(address=second.socket) as other,
    ):
        for peer, client in (first, one), (second, other):
            refuse_until_both_were_repeated(peer)
            client.submit("sleep", seconds=30).give_up()
        transport.deliver_all_cancels()
        assert not caplog.messages
        assert cancelled(first)
        assert cancelled(second)
