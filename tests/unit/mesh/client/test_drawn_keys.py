"""How a client draws its keys, when it keeps them, and what it reports if a partition is away."""

import msgspec
import pytest

from mesh.client.core import FOLLOWED_LIMIT, GRACE_S, ClientTask, advice_for
from mesh.client.outcome import error_of
from mesh.definitions.limits import DRAWN_MARK, NUMBER_MARK
from mesh.local.errors import Refused
from mesh.local.ipc.codec import encode_value, for_peer
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.messages import Accepted, Answer, Ask, SettledTask, Submit
from mesh.local.messages import Refused as RefusedMessage
from mesh.local.options import Options
from protocols.tasks.requests.submissions import OVERTIME_NS
from tests.unit.mesh.client.scripted_core import Talk


def hint_of(submit: Submit) -> str:
    return submit.keys[0].partition(DRAWN_MARK)[2]


def test_drawn_keys_end_with_the_newest_hint_and_a_callers_key_stays_as_it_is() -> None:
    talk = Talk()
    talk.submit()
    first = talk.said()
    talk.core.receive(Accepted(request=first.request, tasks=["t"], hint="bbb"))
    talk.submit()
    second = talk.said()
    talk.core.receive(Accepted(request=second.request, tasks=["u"]))
    assert (hint_of(first), hint_of(second)) == ("aaa", "bbb")
    assert talk.core.new_key().endswith(f"{DRAWN_MARK}bbb")
    talk.submit(key="order-7")
    assert talk.said().keys == ["order-7"]


def test_only_the_keys_of_a_deep_queue_are_numbered() -> None:
    talk = Talk()
    for is_bulk in (False, True):
        order = talk.core.order("echo", Options(), collect=False, awaited=False)
        order.is_bulk = is_bulk
        talk.core.submit([talk.core.entry(order, 0, encode_inputs({}))])
        assert (NUMBER_MARK in talk.said().keys[0]) == is_bulk


def test_single_submissions_are_numbered_once_many_are_unfinished() -> None:
    talk, numbered = Talk(), []
    for _ in range(FOLLOWED_LIMIT + 1):
        order = talk.core.order("echo", Options(), collect=False, awaited=False)
        order.may_detach = True
        talk.core.submit([talk.core.entry(order, 0, encode_inputs({}))])
        said = talk.said()
        numbered.append(NUMBER_MARK in said.keys[0])
        talk.core.receive(Accepted(request=said.request, tasks=[f"t{said.request}"]))
    assert numbered == [False] * FOLLOWED_LIMIT + [True]


def test_a_peer_that_gives_no_hint_gets_keys_without_a_mark() -> None:
    talk = Talk()
    talk.core.connected("old")
    talk.submit()
    assert talk.said().keys == ["run/0"]


def test_a_key_that_may_have_arrived_is_kept_and_one_that_was_refused_is_drawn_anew() -> None:
    talk = Talk()
    lost = talk.submit()
    key = talk.said().keys[0]
    refused = talk.submit()
    talk.refuse("Busy")
    talk.core.connected("bert", "bbb")
    assert lost.key == key
    assert refused.key.endswith("bbb")


def test_unavailable_work_tries_another_partition_and_then_the_local_store() -> None:
    talk = Talk()
    talk.submit()
    tries = [talk.unavailable("bbb"), talk.unavailable("ccc"), talk.said()]
    assert [(hint_of(each), each.local, each.again) for each in tries] == [
        ("aaa", False, False), ("bbb", False, False), ("local", True, False),
    ]  # fmt: skip


def test_work_goes_to_the_local_store_at_once_if_the_peer_has_no_other_hint() -> None:
    talk = Talk()
    talk.submit()
    talk.unavailable()
    said = talk.said()
    assert (hint_of(said), said.local) == ("local", True)


@pytest.mark.parametrize("how", ["unconfirmed", "broken"])
def test_work_that_a_partition_may_have_never_goes_to_a_local_store(how: str) -> None:
    talk = Talk()
    talk.submit()
    if how == "unconfirmed":
        first = talk.refuse("Unconfirmed")
        talk.wait(1)
    else:
        first = talk.said()
        talk.core.connected("bert", "bbb")
    talk.unavailable("ccc")
    talk.wait(1)
    said = talk.said()
    assert (said.keys, said.local, said.again) == (first.keys, False, True)


def test_local_work_is_submitted_again_at_the_same_peer() -> None:
    talk = Talk()
    talk.submit()
    talk.unavailable()
    first = talk.said()
    talk.core.connected("anna", "bbb")
    said = talk.said()
    assert (said.keys, said.local, said.again) == (first.keys, True, True)


def test_another_peer_is_only_asked_for_the_outcome_of_acknowledged_local_work() -> None:
    talk = Talk()
    entry = talk.submit()
    talk.unavailable()
    talk.core.receive(Accepted(request=talk.said().request, tasks=["t"]))
    talk.core.connected("bert", "bbb")
    asked = talk.said()
    assert isinstance(asked, Ask)
    assert msgspec.msgpack.decode(asked.arguments) == {"task": "t", "again": True}
    talk.core.receive(Answer(request=asked.request, value=encode_value(SettledTask("t", "done"))))
    assert isinstance(entry.outcome, SettledTask)


def test_unanswered_local_work_has_an_unknown_outcome_at_another_peer() -> None:
    talk = Talk()
    entry = talk.submit()
    talk.unavailable()
    talk.said()
    talk.core.connected("bert", "bbb")
    assert not talk.core.has_outgoing
    assert isinstance(entry.outcome, Refused)
    assert entry.outcome.kind == "OutcomeUnknown"
    assert "local store of peer anna" in entry.outcome.message


def test_local_work_that_was_refused_is_new_work_at_another_peer() -> None:
    talk = Talk()
    talk.submit()
    talk.unavailable()
    talk.refuse("Busy")
    talk.core.connected("bert", "bbb")
    said = talk.said()
    assert (hint_of(said), said.local, said.again) == ("bbb", False, False)


def test_a_callers_key_waits_for_its_partition_without_end_by_default() -> None:
    talk = Talk()
    entry = talk.submit(key="order-7")
    for _ in range(5):
        said = talk.unavailable("bbb")
        assert (said.keys, said.local, said.again) == (["order-7"], False, False)
        talk.wait(100)
    assert talk.core.until(entry) is None


@pytest.mark.parametrize("limit", ["patience", "deadline"])
def test_a_callers_key_is_unavailable_when_its_time_is_up(limit: str) -> None:
    talk = Talk()
    entry = talk.submit(key="order-7", **{limit: 4})
    talk.now = 1
    assert talk.unavailable().wait_ms == 4000
    talk.wait(1)
    assert talk.core.until(entry) == 4 + GRACE_S, "the answer to the last try is waited for"
    assert talk.unavailable().wait_ms == 2000
    assert talk.core.until(entry) == 4
    error = talk.expire(entry)
    assert (error.kind, error.retry_after) == ("Unavailable", 0.5)


@pytest.mark.parametrize("how", ["unconfirmed", "broken", "unanswered"])
def test_what_may_have_been_accepted_does_not_end_as_unavailable(how: str) -> None:
    talk = Talk()
    entry = talk.submit(key="order-7", patience=4)
    if how == "broken":
        talk.core.connected("bert", "bbb")
    else:
        talk.refuse("Unconfirmed" if how == "unconfirmed" else "Unavailable")
        talk.wait(1)
    if how != "unanswered":
        talk.unavailable()
    error = talk.expire(entry)
    assert error.kind == "OutcomeUnknown"
    assert "a retry with the key 'order-7' is safe" in error.message


def test_each_task_of_an_abandoned_batch_gets_its_own_advice_once() -> None:
    talk = Talk()
    entries = [talk.submit(key=key) for key in ("order-7", "order-8")]
    talk.core.abandon(entries, Refused("NoPeer", f"no peer answers\n{advice_for(entries[0])}"))
    for entry in entries:
        assert str(entry.outcome).endswith(f"{advice_for(entry)} (NoPeer: no peer answers)")


@pytest.mark.parametrize(
    ("kind", "told"), [("UnknownSkill", "OutcomeUnknown"), ("KeyConflict", "KeyConflict")]
)
def test_a_refused_retry_says_nothing_of_the_first_try_unless_the_key_is_anothers(
    kind: str, told: str
) -> None:
    talk = Talk()
    entry = talk.submit(key="order-7")
    talk.core.connected("bert", "bbb")
    talk.refuse(kind, -1)
    assert isinstance(entry.outcome, Refused)
    assert entry.outcome.kind == told


def test_a_deadline_that_passes_without_an_answer_says_that_the_outcome_is_unknown() -> None:
    talk = Talk()
    end = talk.expire(talk.submit(key="order-7", deadline=2))
    assert end.state == "expired"
    assert "the outcome is unknown" in end.error_message
    assert error_of(end).outcome_unknown


def test_a_deadline_that_passes_before_anything_was_sent_leaves_no_doubt() -> None:
    talk = Talk()
    talk.core.disconnected()
    assert not error_of(talk.expire(talk.submit(key="order-7", deadline=2))).outcome_unknown


@pytest.mark.parametrize(
    ("kind", "told"), [("Unconfirmed", "OutcomeUnknown"), ("Unavailable", "Unavailable")]
)
def test_a_refusal_that_comes_just_after_the_deadline_is_reported(kind: str, told: str) -> None:
    talk = Talk()
    entry = talk.submit(key="order-7", deadline=2)
    talk.now = 2 + OVERTIME_NS / 1e9
    assert not talk.core.is_overdue(entry)
    talk.refuse(kind)
    assert talk.expire(entry).kind == told


def test_an_acknowledged_task_is_followed_by_its_id_if_the_next_home_refuses_it() -> None:
    talk = Talk()
    entry = talk.submit()
    talk.core.receive(Accepted(request=talk.said().request, tasks=["t"], copies=2))
    talk.core.connected("bert", "bbb")
    talk.refuse("UnknownSkill", -1)
    assert entry.outcome is None
    assert talk.said().verb == "outcome"


def test_a_full_home_is_left_with_a_callers_key_too() -> None:
    talk = Talk()
    talk.submit(key="order-7")
    talk.refuse("Busy")
    talk.wait(1)
    talk.refuse("Busy")
    assert talk.core.rejection is not None


def batch_of_two(talk: Talk) -> list[ClientTask]:
    order = talk.core.order("echo", Options(patience=5), collect=False)
    order.is_bulk = True
    entries = [talk.core.entry(order, n, encode_inputs({}), f"job/{n}") for n in range(2)]
    talk.core.submit(entries)
    return entries


def test_only_the_inputs_that_a_leader_may_have_end_with_an_unknown_outcome() -> None:
    talk = Talk()
    entries = batch_of_two(talk)
    talk.refuse("Unconfirmed", unaccepted=(1,))
    talk.wait(1)
    for said in for_peer().feed(talk.core.take_outgoing()):
        talk.core.receive(RefusedMessage(request=said.request, kind="NoSpace", message="full"))
    assert [entry.outcome.kind for entry in entries] == ["OutcomeUnknown", "NoSpace"]


def test_a_key_conflict_does_not_rule_out_the_earlier_try_of_another_input() -> None:
    talk = Talk()
    entries = batch_of_two(talk)
    talk.refuse("Unconfirmed")
    talk.wait(1)
    talk.refuse("KeyConflict", -1, index=0)
    assert [entry.outcome.kind for entry in entries] == ["KeyConflict", "OutcomeUnknown"]


def test_an_input_that_no_leader_has_is_unavailable_when_its_patience_ends() -> None:
    talk = Talk()
    entries = batch_of_two(talk)
    talk.refuse("Unconfirmed", unaccepted=(1,))
    assert [talk.expire(entry).kind for entry in entries] == ["OutcomeUnknown", "Unavailable"]


@pytest.mark.parametrize("is_connected", [False, True])
def test_the_cancel_of_an_interrupted_call_is_repeated_until_a_peer_answers(is_connected):
    talk = Talk()
    entry = talk.submit(is_awaited=True)
    talk.core.receive(Accepted(request=talk.said().request, tasks=["task"]))
    if not is_connected:
        talk.core.disconnected()
    talk.core.give_up(entry)
    talk.core.connected("ben", "aab")
    cancel = talk.said()
    assert (cancel.task, cancel.gives_up) == ("task", True)
    talk.core.receive(Answer(request=cancel.request, value=encode_value("cancelled")))
    talk.core.connected("anna", "aaa")
    assert not talk.core.has_outgoing


@pytest.mark.parametrize("fails_over", [False, True])
def test_the_cancel_of_an_interrupted_call_is_repeated_once_if_the_peer_was_busy(fails_over):
    talk = Talk()
    entry = talk.submit(is_awaited=True)
    talk.core.receive(Accepted(request=talk.said().request, tasks=["task"]))
    talk.core.give_up(entry)
    request = talk.said().request
    talk.core.receive(RefusedMessage(request=request, kind="Busy", message="", retry_after_ms=100))
    assert (talk.core.has_outgoing, talk.core.due()) == (False, 0.1)
    if fails_over:
        talk.core.connected("ben", "aab")
    talk.core.resubmit(0.1)
    assert talk.said().task == "task"
    assert talk.core.due() is None
