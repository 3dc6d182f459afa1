"""`mesh steps` and `mesh fork` on real peers."""

import pytest

from tests.support.processes.rig import finish, local_mesh, start_cli, until
from tests.support.web import help_desk

FORGED = "\x1b[2J\u202e\nforged"


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("steps"), 3, [help_desk.__file__]) as made:
        yield made


def printed(mesh, *words):
    with start_cli("steps", *words, "--dir", str(mesh.path)) as process:
        return finish(process).out


def answer(client, run, value):
    def asked():
        return [each["id"] for each in client.questions() if each["task"] == run.id]

    until(asked, "the question")
    return client.answer(asked()[0], value)


def test_every_step_has_its_arguments_and_its_value_or_error(mesh):
    with mesh.client("peer-2") as client:
        run = client.options(principal="ann").submit("ticket", text=FORGED)
        by = answer(client, run, "yes")["by"]
        until(lambda: client.task(run.id)["steps"] == 5, "the wait for a message")
    rows = mesh.cli("steps", run.id).rows
    assert [[row[key] for key in ("place", "kind", "name", "state", "value")] for row in rows] == [
        ["1", "note", "look_up", "done", {"plan": "gold", "said": FORGED}],
        ["2", "call", "classify", "done", "billing"],
        ["3", "note", "refund", "failed", None],
        ["4", "ask", "Refund by hand?", "done", "yes"],
        ["5", "receive", "close", "open", None],
    ]
    function, call, failure, question, _ = rows
    assert function["arguments"].startswith('42, "')
    assert function["begun"] < function["ended"]
    assert call["arguments"].startswith('{"text":')
    assert (failure["error"]["kind"], question["by"]) == ("NoRetry", by)
    for text in (printed(mesh, run.id), printed(mesh, run.id, "--place", "3")):
        assert "forged" in text
        assert not any(each in text for each in ("\x1b", "\u202e", "\nforged"))
    assert "submitted at peer-2, for ann" in printed(mesh, run.id)
    assert "no step at place '9'" in mesh.cli("steps", run.id, "--place", "9", expect=1).err


def test_sensitive_values_are_masked_in_every_step_that_they_reach(mesh):
    with mesh.client() as client:
        run = client.submit("discreet", user="ann", phrase="hush-input")
        client.send(run.id, "login", {"user": "bob", "code": "hush-message"})
        answer(client, run, {"user": "eve", "code": "hush-answer"})
        assert run.outcome(60).state == "dead"
        minted = client.submit("mint")
        minted.result(60)
    rows = mesh.cli("steps", run.id).rows
    echoed = [row["value"] for row in rows if row["name"] == "echo"]
    assert echoed == ["<ann>", *["<[sensitive]>"] * 5]
    assert "hush" not in str(rows)
    (row,) = mesh.cli("steps", minted.id).rows
    assert (row["value"], row["arguments"]) == ("[sensitive]", "[sensitive]")


def test_a_fork_asks_before_it_repeats_a_payment_and_is_known_to_the_next_leader(mesh):
    with mesh.client("peer-3") as client:
        run = client.submit("settle")
        original = run.result(60)
        refused = mesh.cli("fork", run.id, "--from", "2", expect=1)
        assert "not repeatable: pay at place 2" in refused.err
        assert "reuses the outcome of 1 child task" in refused.err
        words = ("fork", run.id, "--from", "2", "--repeat", "--key", "once")
        forked = mesh.cli(*words).row["task"]
        # A kill in the middle of the payment would rightly fail the fork.
        paid = client.handle(forked).result(60)
        mesh.kill("peer-3")
    assert mesh.cli(*words).row["task"] == forked
    with mesh.client("peer-1") as client:
        again = client.handle(forked).result(60)
    assert (again, again[0], again[1] != original[1]) == (paid, original[0], True)
    assert [row["inherited"] for row in mesh.cli("steps", forked).rows] == [True, False]


def test_the_sensitive_result_of_a_call_by_name_is_not_in_its_callers_error(mesh):
    with mesh.client() as client:
        run = client.submit("leak")
        run.outcome(60)
    story = mesh.cli("why", run.id).row
    assert story["error"]["message"].startswith("nobody accepts [sensitive]")
    assert "hush-call" not in str(story)
    assert mesh.cli("tasks", "--text", "hush-call").rows == []


def test_who_redrove_a_run_is_shown(mesh):
    with mesh.client("peer-2") as client:
        run = client.options(retries=0).submit("leak")
        run.outcome(60)
        assert client.redrive(run.id)["redriven"] == [run.id]
        by = client.task(run.id)["redriven_by"]
    assert by.endswith("@peer-2")
    for command in ("task", "why", "steps"):
        with start_cli(command, run.id, "--dir", str(mesh.path)) as process:
            ran = finish(process)
        assert f"redriven by {by}" in ran.out + ran.err
