"""When a chain is at rest, what its report says, and what a cancel stops. No peer fails here."""

from contextlib import contextmanager

import pytest

from mesh import Refused
from mesh.definitions.limits import LISTED_WRITES_LIMIT
from mesh.local.requests.board_requests import Edits
from protocols.board_view import LARGE_OPS, Extent
from protocols.chains import answers, open_work, waits
from protocols.chains.messages import AwaitChain
from protocols.tasks.causes import decode_cause
from tests.behaviour.chains.swarm import agent, began, pending, repaired
from tests.support.local_mesh.token_mesh import TokenMesh


@pytest.fixture(scope="module")
def mesh():
    with TokenMesh(agents=agent, dead_letters=["hop", "broken", "digest"]) as started:
        yield started


@pytest.fixture
def board(mesh):
    return mesh.client.board


@contextmanager
def paused(mesh, **what):
    mesh.client.pause(**what)
    try:
        yield
    finally:
        mesh.client.resume(**what)


def answer(mesh, text, value):
    def asked():
        return [each["id"] for each in mesh.questions() if each["question"] == text]

    mesh.run_until(asked)
    mesh.answer(asked()[0], value)


# Ways of going on.


@pytest.mark.parametrize(
    ("how", "tasks", "tokens"),
    [
        (["sleep", 10], 1, 1),
        (["call", "child"], 2, 11),
        (["submit", "child"], 2, 11),
        (["call", "turn"], 2, 101),
        (["submit", "turn"], 2, 101),
    ],
)
def test_a_chain_waits_and_pays_for_what_a_hop_starts(board, how, tasks, tokens):
    name = "-".join(map(str, how))
    report = board.post({f"hop/{name}": how}).wait()
    assert (report.state, report.tasks, report.spent["tokens"]) == ("done", tasks, tokens)
    assert (report.written, board.get(f"out/{name}")) == ([f"hop/{name}", f"out/{name}"], True)


def test_a_chain_goes_on_over_entries_and_topics(mesh, board):
    chain = board.post({"hop/a": ["put", {"hop/b": ["publish", 2]}]})
    assert pending(chain.wait(5)) == [("task", "read", "news"), ("event", "read", "news")]
    report = chain.wait()
    assert (report.state, report.tasks, report.spent["tokens"]) == ("done", 4, 2002)
    assert report.written == ["hop/a", "hop/b", "out/b/0", "out/b/1"]


def test_a_delivery_to_an_actor_is_counted_and_billed_once(board):
    report = board.post({"memo/1": 1}).wait()
    assert (report.state, report.tasks, report.spent["tokens"]) == ("done", 2, 100)
    assert board.get("out/memo/1")


def test_a_paused_subscription_holds_up_a_chain(mesh, board):
    with paused(mesh, topic="news", subscription="read"):
        chain = board.post({"hop/news": ["publish", 1]})
        [waiting] = chain.wait(5).pending
        assert (waiting.kind, "paused" in waiting.why) == ("event", True)
    assert chain.wait().state == "done"


def test_a_question_holds_up_a_chain(mesh, board):
    chain = board.post({"hop/ask": ["ask"]})
    [waiting] = chain.wait(5).pending
    assert "ask?" in waiting.why
    answer(mesh, "ask?", "yes")
    assert (chain.wait().state, board.get("out/ask")) == ("done", "yes")


def test_a_reaction_of_the_house_is_not_awaited_paid_for_or_cancelled(mesh, board):
    chain = board.post({"house/1": 1, "hop/house": ["sleep", 100]})
    assert pending(chain.wait(2)) == [("task", "hop", "hop/house")]
    assert (chain.cancel().state, board.get("out/house/1")) == ("cancelled", None)
    mesh.run(12)
    assert (board.get("out/house/1"), chain.status().spent["tokens"]) == (True, 1)


# Failures.


def test_a_redrive_takes_a_dead_letter_off_the_report(mesh, board):
    chain = board.post({"hop/fail": ["fail"]})
    [failed] = chain.wait().failed
    repaired.add("fail")
    mesh.client.redrive(failed.task)
    report = chain.wait()
    assert (report.state, report.failed, report.tasks) == ("done", [], 1)


def test_a_dead_letter_whose_redrive_is_superseded_is_off_the_report(mesh, board):
    chain = board.post({"hop/old": ["fail"]})
    [failed] = chain.wait().failed
    board.post({"hop/old": ["nothing"]}).wait()
    mesh.client.redrive(failed.task)
    assert chain.wait().state == "done"


@pytest.mark.parametrize(
    ("how", "failed"), [("call", ["hop"]), ("catch", []), ("submit", ["broken"])]
)
def test_a_childs_failure_counts_unless_its_caller_is_there_to_get_it(board, how, failed):
    report = board.post({f"hop/broken-{how}": [how, "broken"]}).wait()
    assert [each.name for each in report.failed] == failed
    assert report.state == ("failed" if failed else "done")


# Nested chains.


def test_an_outer_chain_waits_and_pays_for_an_inner_one(mesh, board):
    outer = board.post({"hop/outer": ["post", {"hop/inner": ["call", "child"]}]}).wait()
    inner = mesh.client.chain(board.get("out/outer")).status()
    assert (outer.state, outer.tasks, outer.spent["tokens"]) == ("done", 3, 12)
    assert (inner.state, inner.tasks, inner.spent["tokens"]) == ("done", 2, 11)


@pytest.mark.parametrize(("which", "states"), [(0, ["cancelled"] * 2), (1, ["done", "cancelled"])])
def test_a_cancel_goes_inwards_only(mesh, board, which, states):
    outer = board.post({f"hop/nest{which}": ["post", {f"hop/nested{which}": ["sleep", 100]}]})
    mesh.run_until(lambda: began[f"hop/nested{which}"])
    mesh.run(1)
    chains = [outer, mesh.client.chain(board.get(f"out/nest{which}"))]
    assert chains[which].cancel().state == "cancelled"
    assert [each.wait(5).state for each in chains] == states


# A waiter that is in the way.


def test_a_wait_ends_if_all_that_is_left_needs_the_waiters_key(mesh, board):
    inner = {"hop/key": ["nothing"], "hop/beside": ["sleep", 9]}
    start = mesh.now
    assert board.post({"hop/key": ["join", inner]}).wait().state == "done"
    _, state, left = board.get("out/key")
    assert (state, left) == ("running", [["entry", "hop", "hop/key"]])
    assert (board.get("out/beside"), began["hop/key"], mesh.now - start < 20) == (True, 2, True)


def test_a_wait_ends_if_all_that_is_left_needs_the_waiters_turn(mesh, board):
    chain, state = mesh.client.call("join_in_turn", name="busy")
    assert (state, mesh.client.chain(chain).wait().state) == ("running", "done")


def test_a_wait_ends_if_all_that_is_left_needs_the_waiters_exclusive_key(mesh, board):
    chain, state = mesh.client.options(exclusive="lock").call("join", entries={"lock/1": 1})
    assert (state, mesh.client.chain(chain).wait().state) == ("running", "done")
    assert board.get("out/lock/1")


def test_a_wait_ends_if_all_that_is_left_needs_the_waiters_permit(board):
    report = board.post({"narrow/a": 2}).wait(30)
    assert (report.state, report.tasks) == ("done", 3)
    left = [["task", "split", f"narrow/a/{n}"] for n in range(2)]
    assert board.get("out/narrow/a") == ["running", left]


def test_a_run_that_waits_for_its_own_chain_goes_on(mesh, board):
    chain = board.post({"hop/own": ["own"]})
    answer(mesh, "own?", chain.id)
    assert (chain.wait(10).state, board.get("out/own")) == ("done", "running")


# Cancelling.


def test_a_cancel_is_complete_after_the_undo_steps(mesh, board):
    chain = board.post({"hop/undo": ["undo"]})
    chain.wait(2)
    report = chain.cancel()
    assert (report.state, report.failed, began["undone/undo"]) == ("cancelled", [], 1)


@pytest.mark.parametrize("how", ["call", "submit"])
@pytest.mark.parametrize("skill", ["child", "turn"])
def test_a_cancel_stops_children_and_turns(mesh, board, how, skill):
    name = f"stop-{how}-{skill}"
    chain = board.post({f"hop/{name}": [how, skill]})
    mesh.run_until(lambda: began[f"work/{name}"])
    mesh.run(1)
    assert chain.cancel(3).state == "cancelled"
    mesh.run(11)
    assert board.get(f"out/{name}") is None


def test_a_cancel_does_not_wait_for_what_is_paused_and_that_never_starts(mesh, board):
    with paused(mesh, topic="news", subscription="read"), paused(mesh, reaction="add"):
        chain = board.post({"hop/late": ["publish", 2], "add/late": "log/late"})
        assert len(chain.wait(3).pending) == 3
        assert chain.cancel().state == "cancelled"
    mesh.run(3)
    assert (began["work/late/0"], board.get("log/late")) == (0, None)
    assert (chain.status().state, chain.status().failed) == ("cancelled", [])


def test_a_cancel_leaves_a_chain_that_has_ended_as_it_is(board, monkeypatch):
    chain, looks = board.post({"hop/ended": ["nothing"]}), iter(["looking"] * 9)
    chain.wait()
    monkeypatch.setattr(answers.ChainAnswers, "_copy", lambda _, __, query, *___: (
        "" if query.vector is None else next(looks, "")
    ))  # fmt: skip
    assert chain.cancel().state == "done"


def test_repeated_cancels_that_run_out_of_time_leave_one_wait_behind(mesh, board, monkeypatch):
    monkeypatch.setattr(waits, "WAITS_LIMIT", 2)
    chain = board.post({"hop/slow-undo": ["undo"]})
    chain.wait(2)
    with monkeypatch.context() as patch:
        patch.setattr(answers, "_work", lambda *_: "open")
        assert all(chain.cancel(0).is_cancelling for _ in range(4))
    assert chain.wait().state == "cancelled"


def test_a_chain_that_was_not_posted_can_be_cancelled_but_not_awaited(mesh, board):
    with paused(mesh, reaction="add"):
        board.put("hop/plain", ["put", {"hop/plain2": ["sleep", 10], "add/plain": "log/plain"}])
        board.put("hop/other", ["sleep", 10])
        mesh.run_until(lambda: began["hop/plain2"])
        versions = mesh.peer("peer-1").core.board.key_versions
        cause = decode_cause(versions.version("hop/plain2", Extent(), 0).cause)
        chain = mesh.client.chain(cause.chain.hex())
        with pytest.raises(Refused, match="no chain"):
            chain.status()
        assert chain.cancel().state == "cancelled"
    mesh.run(11)
    assert (board.get("out/plain2"), board.get("log/plain")) == (None, None)
    assert board.get("out/other")


def test_a_cancel_of_a_mistyped_id_says_so(mesh):
    with pytest.raises(Refused, match="no chain"):
        mesh.client.chain("ab" * 16).cancel()


# Changes of several chains at one key.


def merged(mesh, key, count):
    """Returns chains whose changes of a key all wait for its next task, oldest first."""
    chains = []
    with paused(mesh, reaction="digest"):
        for number in range(count):
            chains.append(mesh.client.board.post({f"add/{key}/{number}": key}))
            chains[-1].wait(0.3)
    return chains


@pytest.mark.parametrize("key", ["log/items", "log/sum"])
def test_all_chains_wait_for_the_task_of_their_merged_changes(mesh, board, key):
    chains = merged(mesh, key, 3)
    assert [each.wait(1).state for each in chains] == ["running"] * 3
    assert (chains[0].wait().state, board.get(f"out/{key}"), began[key]) == ("done", 3, 1)
    assert [each.wait().tasks for each in chains] == [1, 1, 2]


def test_all_chains_fail_with_the_task_of_their_merged_changes_until_its_redrive(mesh, board):
    chains = merged(mesh, key := "log/broken", 2)
    older, newer = (each.wait() for each in chains)
    assert (older.state, newer.state, older.failed) == ("failed", "failed", newer.failed)
    repaired.add(key)
    mesh.client.redrive(older.failed[0].task)
    assert (chains[0].wait().state, board.get(f"out/{key}")) == ("done", 2)


@pytest.mark.parametrize("cancelled", [0, 1])
def test_a_cancel_does_not_drop_the_change_of_another_chain(mesh, board, cancelled):
    chains = merged(mesh, key := f"log/cancel{cancelled}", 2)
    mesh.run_until(lambda: began[key])
    assert chains.pop(cancelled).cancel().state == "cancelled"
    assert (chains[0].wait().state, board.get(f"out/{key}")) == ("done", 2)


@pytest.mark.parametrize("what", ["reaction", "skill"])
def test_a_cancel_does_not_drop_a_change_from_outside_any_chain(mesh, board, what):
    key = f"log/outside-{what}"
    with paused(mesh, **{what: "digest"}):
        board.append(key, "plain")
        mesh.run(1)
        chain = board.post({f"add/{key}": key})
        chain.wait(1)
        assert chain.cancel().state == "cancelled"
    mesh.run(12)
    assert board.get(f"out/{key}") == 2


def test_a_chain_waits_for_its_item_in_a_large_log_that_has_a_task(mesh, board):
    edits = Edits()
    for number in range(LARGE_OPS + 1):
        edits.append("log/large", number)
    board.write(edits)
    mesh.run_until(lambda: began["log/large"])
    assert board.post({"add/large": "log/large"}).wait().state == "done"
    assert board.get("out/log/large") == LARGE_OPS + 2


def test_a_chain_whose_entry_is_replaced_is_done_and_says_so(mesh, board):
    with paused(mesh, reaction="hop"):
        first = board.post({"hop/replaced": ["sleep", 1]})
        first.wait(1)
        second = board.post({"hop/replaced": ["sleep", 2]})
        report = first.wait()
        assert (report.state, report.tasks, report.superseded) == ("done", 0, ["hop/replaced"])
        assert first.cancel().state == "done"
    assert (second.wait().tasks, began["hop/replaced"]) == (1, 1)


def test_chains_end_while_others_rewrite_their_key_all_the_time(mesh, board):
    chains = []
    for _ in range(25):
        chains.append(board.post({"hop/hot": ["sleep", 0.5]}))
        mesh.run(0.1)
    assert chains[0].status().state == "done"
    reports = [each.wait() for each in chains]
    assert {each.state for each in reports} == {"done"}
    assert sum(each.spent["tokens"] for each in reports) == began["hop/hot"] > 2
    assert reports[-1].tasks == 1


# Limits.


def test_a_report_lists_many_entries_of_one_task(board, monkeypatch):
    def report_of(count):
        entries = {f"parts/{count}/{number}": 1 for number in range(count)}
        return board.post({f"hop/parts{count}": ["put", entries]}).wait()

    whole, cut = report_of(LISTED_WRITES_LIMIT), report_of(LISTED_WRITES_LIMIT + 1)
    assert (len(whole.written), whole.is_cut) == (LISTED_WRITES_LIMIT + 1, False)
    assert (len(cut.written), cut.is_cut) == (LISTED_WRITES_LIMIT + 1, True)
    monkeypatch.setattr(answers, "WRITTEN_LIMIT", 5)
    assert report_of(6).is_cut


def test_long_lists_of_pending_and_failed_work_are_cut(mesh, board, monkeypatch):
    monkeypatch.setattr(answers, "PENDING_LIMIT", 2)
    monkeypatch.setattr(answers, "FAILED_LIMIT", 2)
    with paused(mesh, reaction="hop"):
        chain = board.post({f"hop/bad{number}": ["fail"] for number in range(7)})
        report = chain.wait(1)
        assert (len(report.pending) < 7, report.is_cut) == (True, True)
    report = chain.wait()
    assert (report.state, len(report.failed) < 7, report.is_cut) == ("failed", True, True)


def test_events_that_nobody_has_waited_for_are_closed_in_portions(mesh, board, monkeypatch):
    monkeypatch.setattr(open_work, "CLOSED_LIMIT", 1)
    chain = board.post({"hop/events": ["shout", 20]})
    mesh.run(3)
    assert chain.status().state == "done"


def test_waves_serve_more_waiters_than_fit_into_a_question_or_an_answer(mesh, monkeypatch):
    monkeypatch.setattr(waits, "QUERIES_LIMIT", 4)
    monkeypatch.setattr(answers, "ROWS_PER_ANSWER", 3)
    runs = [mesh.client.submit("join", entries={f"hop/w{n}": ["sleep", 2]}) for n in range(9)]
    assert {each.result()[1] for each in runs} == {"done"}


def test_a_peer_refuses_waits_beyond_its_limit(mesh, monkeypatch):
    peer = mesh.peer("peer-3")
    assert peer.submit(AwaitChain(1, b"short")).kind == "InvalidInput"
    monkeypatch.setattr(waits, "WAITS_LIMIT", 0)
    assert peer.submit(AwaitChain(1, bytes(16))).kind == "Busy"
