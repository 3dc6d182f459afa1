"""What a supervisor repeats for a new peer, and when its attempts cannot move."""

import msgspec
import pytest

from mesh.local import messages as local
from mesh.local.ipc.codec import LENGTH_BYTES, pack
from mesh.runtime.remote import session as module
from mesh.runtime.remote.session import Header, Session

JOB = local.LocalJob(job=7, task="t", attempt=1, skill="s", version="1", input=local.NIL)
STOP = pack(local.Stop(jobs=[7], reason="cancelled"))


def tell(method, message):
    frame = pack(message)
    return method(msgspec.msgpack.decode(frame[LENGTH_BYTES:], type=Header), frame, 0.0)


def running(job=JOB):
    session = Session()
    tell(session.received, local.Run(jobs=[job]))
    return session


def repeated(session):
    session.begin(0.0)
    session.to_peer.clear()
    tell(session.received, local.Brought(7, [JOB]))
    return bytes(session.to_peer)


def step(number):
    return local.Keep(number, "t", 1, str(number), "note", "pay")


def test_only_unanswered_steps_are_repeated():
    session = running()
    tell(session.sent, step(1))
    tell(session.sent, step(2))
    tell(session.received, local.Kept(1, []))
    assert (repeated(session), session.is_arriving) == (pack(step(2)), False)


def test_a_child_ends_under_the_name_that_the_first_peer_gave_it():
    def ended(name):
        return local.Settled([local.SettledTask("c", "done", custodian=name)])

    session = running()
    call = local.Submit(1, "s", [local.NIL], parent="t", attempt=1, places=["1"])
    tell(session.sent, call)
    tell(session.received, local.Accepted(1, ["c"], "old"))
    assert (repeated(session), session.is_arriving) == (pack(call), True)
    assert tell(session.received, local.Accepted(1, ["c"], "new")) == b""
    assert tell(session.received, ended("new")).endswith(pack(ended("old")))
    assert repeated(session) == b""


@pytest.mark.parametrize("is_answered", [True, False])
def test_an_attempt_that_the_new_peer_does_not_get_is_stopped(is_answered):
    session = running()
    session.begin(0.0)
    assert (tell(session.received, local.Brought(7)) if is_answered else session.give_up()) == STOP
    assert (session.stopping, session.is_arriving) == ({7}, False)


@pytest.mark.parametrize("token", [0, 5])
def test_a_write_of_an_unknown_job_counts_for_all(token):
    session = running(msgspec.structs.replace(JOB, fencing_token=token))
    tell(session.sent, local.Ask(1, "board.write"))
    assert "board.write" in session.obstacle
    tell(session.received, local.Answer(request=1, value=local.NIL))
    assert (session.obstacle, session.bound(0.0)) == ("", {})
    assert bool(session.bound(0.0, has_vector=False)) == bool(token)


@pytest.mark.parametrize("limit", ["KEPT_BYTES", "KEPT_LIMIT"])
def test_an_attempt_whose_requests_were_not_all_kept_does_not_move(monkeypatch, limit):
    monkeypatch.setattr(module, limit, 0)
    session = running()
    tell(session.sent, step(1))
    assert list(session.bound(0.0)) == [7]
    tell(session.sent, local.Ended([local.JobEnd(job=7, status="ok")]))
    assert not session.bound(0.0)


def beside_a_bystander():
    session = running(msgspec.structs.replace(JOB, fencing_token=5))
    other = msgspec.structs.replace(JOB, job=8, task="u", fencing_token=6)
    tell(session.received, local.Run(jobs=[other]))
    return session, pack(local.Bring(8, "u", 1, "s", "1", 0))


@pytest.mark.parametrize(
    ("verb", "is_answered"), [("strong", False), ("blob.put", True), ("board.write", True)]
)
def test_an_attempt_that_cannot_move_is_stopped_alone(verb, is_answered):
    session, bystander = beside_a_bystander()
    tell(session.sent, local.Ask(1, verb, job=7))
    if is_answered:
        tell(session.received, local.Answer(request=1, value=local.NIL))
    assert not session.obstacle
    assert (session.begin(0.0), session.to_peer) == (STOP, bystander)


def test_an_exclusive_writer_moves_with_its_last_peers_vector():
    session, bystander = beside_a_bystander()
    tell(session.sent, local.Ask(1, "board.write", job=7))
    tell(session.received, local.Answer(request=1, value=local.NIL))
    assert session.begin(0.0, b"vector") == b""
    assert session.to_peer == pack(local.Bring(7, "t", 1, "s", "1", 0, seen=b"vector")) + bystander


def test_an_attempt_that_gets_no_answer_leaves_the_others_time_for_theirs():
    session, _ = beside_a_bystander()
    tell(session.sent, local.Submit(1, "s", [local.NIL], parent="u", attempt=1))
    tell(session.received, local.Accepted(1, ["c"], "old"))
    session.begin(0.0)
    tell(session.received, local.Brought(8, [JOB]))
    assert (session.give_up(), session.give_up()) == (STOP, b"")


@pytest.mark.parametrize("is_answered", [True, False])
def test_attempts_report_their_spending_under_the_same_number(is_answered):
    def spend(task, total):
        return local.Keep(-1, task, 1, "-", "spend", "spend", msgspec.Raw(bytes([total])))

    session = running()
    other = msgspec.structs.replace(JOB, job=8, task="u")
    tell(session.received, local.Run(jobs=[other]))
    for report in (spend("t", 1), spend("t", 2), spend("u", 3)):
        tell(session.sent, report)
    if is_answered:
        tell(session.received, local.Kept(-1, []))
    session.begin(0.0)
    session.to_peer.clear()
    tell(session.received, local.Brought(8))
    tell(session.received, local.Brought(7, [JOB]))
    assert (session.to_peer, session.is_arriving) == (pack(spend("t", 2)), False)
    tell(session.sent, local.Ended([local.JobEnd(job=job, status="ok") for job in (8, 7)]))
    assert not session.attempts


@pytest.mark.parametrize("ends_first", [False, True])
def test_the_next_peer_is_told_the_cost_of_an_attempt_that_was_stopped_in_an_outage(ends_first):
    session = running()
    ended = local.Ended([local.JobEnd(job=7, status="cancelled", spent=(9, 0, 0, 0))])
    if not ends_first:
        session.stop_all_but(set())
    tell(lambda header, _, now_s: session.held(header, now_s), ended)
    session.stop_all_but(set())
    assert session.take_costs() == pack(local.Bring(7, "t", 1, "s", "1", 0, "")) + pack(ended)
    assert (session.take_costs(), session.attempts) == (b"", {})
