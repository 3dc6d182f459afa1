"""What a client tells a home of its tasks: who may have them, and whether they need a copy."""

import pytest

from mesh.client.core import UNCONFIRMED, ClientCore, ClientTask
from mesh.local.ipc.codec import for_peer
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.messages import Accepted, Settled, SettledTask, Submit
from mesh.local.messages import Refused as RefusedMessage
from mesh.local.options import Options


def begin(core: ClientCore) -> ClientTask:
    order = core.order("echo", Options(), collect=False)
    entry = core.entry(order, 0, encode_inputs({}))
    core.submit([entry])
    return entry


def said(core: ClientCore) -> list[Submit]:
    messages = for_peer().feed(core.take_outgoing())
    return [message for message in messages if isinstance(message, Submit)]


def test_the_next_home_is_told_who_may_have_a_task() -> None:
    core = ClientCore("run")
    core.connected("anna")
    begin(core)
    assert [(told.again, told.homes) for told in said(core)] == [(False, [])]
    core.connected("bert")
    assert [(told.again, told.homes) for told in said(core)] == [(True, ["anna"])]
    core.connected("carl")
    assert [told.homes for told in said(core)] == [["anna", "bert"]]


def test_what_no_home_has_seen_is_new_at_the_next() -> None:
    core = ClientCore("run")
    core.connected("anna")
    old = begin(core)
    core.disconnected()
    new = begin(core)
    core.connected("bert")
    told = {message.keys[0]: message.again for message in said(core)}
    assert told == {old.key: True, new.key: False}


def test_what_a_home_refused_is_new_at_the_next() -> None:
    core = ClientCore("run")
    core.connected("anna")
    begin(core)
    (asked,) = said(core)
    busy = RefusedMessage(request=asked.request, kind="Busy", message="full", retry_after_ms=60_000)
    core.receive(busy)
    core.connected("bert")
    assert [(told.again, told.homes) for told in said(core)] == [(False, [])]


def test_what_a_second_home_refuses_for_now_may_still_be_at_the_first() -> None:
    core = ClientCore("run")
    core.connected("anna")
    begin(core)
    said(core)
    core.connected("bert")
    (asked,) = said(core)
    core.receive(
        RefusedMessage(request=asked.request, kind="Busy", message="full", retry_after_ms=0)
    )
    core.resubmit(core.clock() + 1)
    assert [(told.again, told.homes) for told in said(core)] == [(True, ["anna", "bert"])]


def test_homes_are_forgotten_once_all_that_they_had_has_ended() -> None:
    core = ClientCore("run")
    core.connected("anna")
    begin(core)
    core.receive(Accepted(request=said(core)[0].request, tasks=["t"]))
    core.receive(Settled(tasks=[SettledTask(task="t", state="done")]))
    core.connected("bert")
    begin(core)
    said(core)
    core.connected("carl")
    assert [told.homes for told in said(core)] == [["bert"]]


@pytest.mark.parametrize(
    ("options", "awaited", "is_awaited"),
    [
        (Options(), True, True),
        (Options(), False, False),
        (Options(key="invoice-7"), True, False),
        (Options(key="map-1", awaited=True), False, True),
        (Options(awaited=False), True, False),
    ],
)
def test_no_second_disk_is_wanted_by_who_awaits_the_end_and_has_the_only_key(
    options: Options, awaited: bool, is_awaited: bool
) -> None:
    core = ClientCore("run")
    order = core.order("echo", options, collect=False, awaited=awaited)
    core.submit([core.entry(order, 0, encode_inputs({}), options.key)])
    assert [submit.awaited for submit in said(core)] == [is_awaited]


def test_a_client_is_told_on_how_many_disks_its_task_is() -> None:
    core = ClientCore("run")
    entry = core.entry(core.order("echo", Options(), collect=False), 0, encode_inputs({}))
    core.submit([entry])
    assert entry.copies == 0
    core.receive(Accepted(request=1, tasks=["t"], copies=2))
    assert entry.copies == 2


def test_an_unconfirmed_submission_is_repeated_and_names_the_peer_that_may_have_it() -> None:
    core = ClientCore("run", clock=lambda: 5.0)
    core.connected("anna")
    entry = begin(core)
    (first,) = said(core)
    core.receive(
        RefusedMessage(request=first.request, kind=UNCONFIRMED, message="", retry_after_ms=1000)
    )
    assert entry.outcome is None
    assert core.due() == 6.0
    core.resubmit(6.0)
    (again,) = said(core)
    assert (again.keys, again.again, again.homes) == (first.keys, True, ["anna"])
    assert core.rejection is None
