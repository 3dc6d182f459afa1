"""Tests of assistant.py under faults, including its vote and its question to a person."""

import random

import assistant
import pytest

from mesh.testing import LocalMesh

REPORT = "\n".join(f"A revised draft on {part}." for part in ("the moon", "the sun", "tides today"))
TAKES = {"complete": (2, 20), assistant.publish: 1}


@pytest.fixture(autouse=True)
def reports(tmp_path, monkeypatch):
    monkeypatch.setenv("REPORTS", str(tmp_path))
    return tmp_path


def asked(mesh):
    """Waits for the question that the assistant asks once the report is written."""
    mesh.run_until(mesh.questions)
    (question,) = mesh.questions()
    return question


def test_a_report_appears_when_somebody_says_yes_two_days_later(reports):
    with LocalMesh(peers=4, agents=assistant.agent, takes=TAKES) as mesh:
        handle = mesh.client.submit("research", question="Why are there tides?")
        question = asked(mesh)
        assert question["question"] == "Publish it? The voters say yes."
        assert question["about"] == REPORT
        mesh.run(2 * assistant.DAY_S)
        mesh.answer(question["id"], "yes")
        assert (reports / handle.result()).read_text() == REPORT


def test_without_an_answer_nothing_appears(reports):
    with LocalMesh(peers=4, agents=assistant.agent, takes=TAKES) as mesh:
        handle = mesh.client.submit("research", question="Why are there tides?")
        assert handle.result(timeout=8 * assistant.DAY_S) == "not published"
        assert mesh.now > 7 * assistant.DAY_S
        assert not list(reports.iterdir())


@pytest.mark.parametrize("seed", range(4))
def test_one_report_appears_whoever_is_killed(reports, seed):
    rng = random.Random(seed)
    with LocalMesh(peers=4, agents=assistant.agent, seed=seed, takes=TAKES) as mesh:
        handle = mesh.client.submit("research", question="Why are there tides?")
        for _ in range(6):
            mesh.run(rng.uniform(1, 15))
            victim = rng.choice(mesh.peers)
            mesh.kill(victim)
            mesh.run(rng.uniform(0, 5))
            mesh.restart(victim)
        asked(mesh)
        for peer in mesh.peers:
            mesh.kill(peer)
        for peer in mesh.peers:
            mesh.restart(peer)
        while handle.state == "accepted":
            for question in mesh.questions():
                mesh.answer(question["id"], "yes")
            mesh.run(1)
        assert (reports / handle.result()).read_text() == REPORT
        assert len(list(reports.iterdir())) == 1
