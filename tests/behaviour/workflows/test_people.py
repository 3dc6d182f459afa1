"""People in a simulated mesh: questions of scripts, long ones too, answered at any peer."""

import pytest

from mesh.client import Refused
from mesh.testing import LocalMesh
from tests.support.local_mesh.agents import worker


def test_what_is_asked_and_answered_may_be_long() -> None:
    with LocalMesh(peers=3, agents=worker, seed=1) as mesh:
        handle = mesh.client.submit("mesh.people", text="Which?", about=["y" * 100_000] * 5)
        other = mesh.connect("peer-3")
        (listed,) = other.questions()
        assert (listed["about"], listed["about_bytes"]) == (None, 500_026)
        (whole,) = other.questions(listed["id"])
        assert whole["about"] == ["y" * 100_000] * 5
        with pytest.raises(Refused, match="put it into a blob"):
            other.answer(listed["id"], "x" * 1_100_000)
        assert other.answer(listed["id"], "x" * 900_000)["by"].endswith("@peer-3")
        assert handle.result() == "x" * 900_000


def test_a_question_outlasts_its_peer_and_is_answered_once() -> None:
    with LocalMesh(peers=3, agents=worker, seed=2) as mesh:
        handle = mesh.client.submit("mesh.people", text="Ship it?", options=["yes", "no"])
        mesh.kill("peer-1")
        mesh.run(5)
        other = mesh.connect("peer-2")
        (question,) = other.questions()
        mesh.restart("peer-1")
        mesh.run(5)
        assert other.questions() == [question], "two peers keep it by now"
        other.answer(question["id"], "yes")
        with pytest.raises(Refused, match=r'it was answered: "yes", by .*@peer-2'):
            mesh.connect("peer-3").answer(question["id"], "no")
        assert handle.result() == "yes"
