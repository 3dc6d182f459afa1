"""Agents ask people: shown at every peer, answered at any, kept whatever is killed."""

import asyncio
import json
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mesh import AsyncClient, Escalate, Refused
from mesh.client import Decision
from mesh.storage.keys import load_key
from protocols.identity import Ed25519Keyring, peer_of_text
from tests.support.processes.keepers import until_kept
from tests.support.processes.rig import (
    AGENTS,
    LocalMesh,
    finish,
    local_mesh,
    start_cli,
    until,
    until_done,
)

EDITOR = str(AGENTS / "workflows/editor.py")


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    """Three peers whose questions are told to a script, which appends them to a file."""
    folder = tmp_path_factory.mktemp("editor")
    (folder / "tell.py").write_text(
        f"import sys\nopen({str(folder / 'told')!r}, 'a').write(sys.stdin.read() + '\\n')\n"
    )
    with local_mesh(folder / "m", 3, [EDITOR]) as made:
        made.down()
        tell = f"{sys.executable} {folder / 'tell.py'}"
        made.cli("up", "--notify", tell, "--detach", timeout_s=60)
        yield made


def told(mesh: LocalMesh) -> list[dict[str, Any]]:
    file = mesh.path.parent.parent / "told"
    return [json.loads(line) for line in file.read_text().splitlines()] if file.exists() else []


def asked(mesh: LocalMesh, task: str) -> dict[str, Any]:
    """The question of a task, once it is asked."""
    found: list[dict[str, Any]] = []

    def is_open() -> bool:
        found[:] = [row for row in mesh.cli("questions").rows if row["task"] == task]
        return bool(found)

    until(is_open, f"a question of {task}")
    return found[0]


def is_proven(mesh: LocalMesh, signed: dict[str, Any]) -> bool:
    """Whether a peer signed that somebody there gave an answer."""
    anybody = Ed25519Keyring(bytes(32), load_key(mesh.path / "root.pub", "root-public"))
    body, signature = bytes.fromhex(signed["body"]), bytes.fromhex(signed["signature"])
    return anybody.verify(signed["domain"], peer_of_text(signed["peer"]), body, signature)


def test_a_question_is_answered_at_any_peer_and_its_workflow_goes_on(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as client, mesh.client("peer-3") as other:
        task = client.submit("publishes", title="Faust").id
        question = asked(mesh, task)
        assert question["question"] == "Publish Faust?"
        assert (question["options"], question["about"]) == (["yes", "no"], {"title": "Faust"})
        assert (question["run"], question["skill"]) == (task, "publishes@1")
        assert other.questions(question["id"])[0]["question"] == "Publish Faust?"
        until(lambda: question["id"] in [row["id"] for row in told(mesh)], "the script to be told")
        with pytest.raises(Refused, match="the answers are yes, no"):
            other.answer(question["id"], "perhaps")
        answer = other.answer(question["id"], "yes")
        assert answer == {"id": question["id"], "answer": "yes", "by": answer["by"]}
        assert answer["by"].endswith("@peer-3")
        signed = mesh.cli("questions", question["id"]).row["signed"]
        assert is_proven(mesh, signed), "whoever has the root's public key can verify it"
        assert not is_proven(mesh, {**signed, "peer": mesh.status("peer-1")["id"]})
        refused = mesh.cli("answer", question["id"], "no", expect=1)
        assert f'it was answered: "yes", by {answer["by"]}' in refused.err
        (row,) = [row for row in mesh.cli("workflows").rows if row["task"] == task]
        assert (row["skill"], row["version"]) == ("publishes", "1")
        # The peers have just been restarted, so peer-1 may not lead a partition yet.
        assert row["custodian"] in mesh.names()
        assert other.task(task)["accepted_by"] == "peer-1"
        until(lambda: "when" in str(client.task(task)["waits_for"]), "it to wait for a message")
        mesh.cli("send", task, "when", "today")
        assert until_done(client, task)["result"] == "Faust: yes, today"
        sender = answer["by"].replace("@peer-3", "@peer-1")
        assert [step["by"] for step in client.why(task)["journal"]] == [answer["by"], sender]
        refused = mesh.cli("send", task, "when", "today", expect=1)
        assert "has ended" in refused.err


def test_another_client_sends_a_message_once_and_awaits_the_result(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as client:
        task = client.submit("publishes", title="Tasso").id
    for _ in range(2):
        mesh.cli("send", task, "when", "today", "--key", "m-1")
    assert "at most 256" in mesh.cli("send", task, "when", "x", "--key", "k" * 257, expect=1).err
    mesh.cli("answer", asked(mesh, task)["id"], "yes")

    async def result() -> Any:
        async with AsyncClient(dir=mesh.path) as other:
            with pytest.raises(Refused, match="UnknownTask"):
                await other.handle("nosuchtask")
            return await other.handle(task).result(30)

    assert asyncio.run(result()) == "Tasso: yes, today"
    with mesh.client("peer-3") as other:
        assert other.handle(task).result(30) == "Tasso: yes, today"


def test_questions_and_answers_outlast_a_kill_of_all_peers(mesh: LocalMesh) -> None:
    with mesh.client("peer-2") as client:
        tasks = [client.submit("publishes", title=title).id for title in ("Urfaust", "Egmont")]
    first, second = (asked(mesh, task) for task in tasks)
    until(lambda: {first["id"], second["id"]} <= {row["id"] for row in told(mesh)}, "both told")
    mesh.cli("answer", first["id"], "no")
    for name in mesh.names():
        mesh.kill(name)
    mesh.up()
    assert asked(mesh, tasks[1]) == second
    assert second["id"] in [row["id"] for row in mesh.cli("questions").rows]
    assert first["id"] not in [row["id"] for row in mesh.cli("questions").rows]
    assert mesh.cli("questions", first["id"]).row["answer"] == "no"
    mesh.cli("answer", second["id"], "yes")
    for task in tasks:
        mesh.cli("send", task, "when", "never")
    with mesh.client() as client:
        results = [until_done(client, task)["result"] for task in tasks]
    assert results == ["Urfaust: no, never", "Egmont: yes, never"]
    ids = [row["id"] for row in told(mesh)]
    assert ids.count(first["id"]) == ids.count(second["id"]) == 1, "told before, and noted"


def test_a_truth_value_that_is_refused_as_text_is_pointed_to_parse(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as client:
        task = client.submit("mesh.people", text="Pay?", schema='{"not": {"const": "false"}}').id
        question = asked(mesh, task)["id"]
        assert "--parse" in mesh.cli("answer", question, "false", expect=2).err
        mesh.cli("answer", question, "false", "--parse")
        assert until_done(client, task)["result"] is False


def test_a_role_is_needed_to_answer_some(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as client:
        task = client.submit("signs", amount=7).id
        question = asked(mesh, task)
        assert question["who"] == "cashier"
        with pytest.raises(Refused, match="only peers with the role 'cashier'") as refused:
            client.answer(question["id"], True)
        assert refused.value.kind == "NotAllowed"
        mesh.cli("renew", "peer-2", "--role", "cashier")
        with mesh.client("peer-2") as cashier:
            with pytest.raises(Refused, match="is not of type"):
                cashier.answer(question["id"], "true")
            cashier.answer(question["id"], True)
        assert until_done(client, task)["result"] is True


def test_a_plain_skill_may_ask_and_its_question_ends_with_it(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as client:
        task = client.submit("wonders").id
        question = asked(mesh, task)
        shown = finish(start_cli("questions", "--dir", str(mesh.path)))
        assert "What now? [2J" in shown.out, "its text drives no terminal"
        client.cancel(task)
        until(
            lambda: question["id"] not in [row["id"] for row in mesh.cli("questions").rows],
            "the question to end",
        )
        refused = mesh.cli("answer", question["id"], "nothing", expect=1)
        assert "the question is no longer open" in refused.err


def test_people_settle_what_voters_cannot(mesh: LocalMesh) -> None:
    def say(question: dict[str, Any]) -> None:
        assert len(question["about"]["votes"]) == 3
        mesh.cli("answer", question["id"], "as I have it")

    with mesh.client("peer-2") as client:
        task = client.submit("settles", title="Faust").id
        say(asked(mesh, task))
        assert until_done(client, task)["result"] == "as I have it"
        decisions: list[Decision] = []
        decides = threading.Thread(
            target=lambda: decisions.append(
                client.decide("opines", {"title": "Egmont"}, escalate=Escalate(question="So?"))
            )
        )
        decides.start()
        found: list[dict[str, Any]] = []
        until(lambda: found.extend(mesh.cli("questions").rows) or found, "the question")
        (question,) = found
        assert (question["question"], question["skill"]) == ("So?", "mesh.people@1")
        say(question)
        decides.join()
    (decision,) = decisions
    assert (decision.outcome, decision.status) == ("as I have it", "answered")
    assert len(decision.votes) == 3


def test_a_question_is_answered_though_the_peer_that_accepted_its_task_is_away(
    mesh: LocalMesh,
) -> None:
    with mesh.client("peer-3") as client:
        task = client.submit("wonders").id
    question = asked(mesh, task)
    until_kept(mesh.client, task)
    mesh.kill("peer-3")
    assert asked(mesh, task) == question
    mesh.cli("answer", question["id"], "go on")
    with mesh.client("peer-1") as client:
        assert until_done(client, task)["result"] == "go on"
    mesh.up()


def test_whom_to_tell_must_be_a_command_or_a_url(mesh: LocalMesh, tmp_path: Path) -> None:
    refused = mesh.cli("up", "--notify", "ftp://127.0.0.1/", "--detach", expect=2)
    assert "--notify: a notification URL must start with http:// or https://" in refused.err
