"""The demo's reviewers, clerk and jurors, which only the blackboard connects."""

import io

import pytest

from mesh.demo.audit import audit_alone
from mesh.demo.crew import TaskWentWrong
from mesh.demo.face import placed
from mesh.demo.narration import PlainNarrator
from mesh.demo.watching import watch
from tests.unit.mesh.demo.rehearsal import Rehearsal, swarm_of
from tests.unit.mesh.demo.trees import finding, make_tree


@pytest.mark.sweep(2)
@pytest.mark.parametrize("victim", range(1, 7))
def test_the_verdicts_are_those_of_one_process_despite_a_liar_and_a_kill(tmp_path, victim):
    alone = audit_alone(make_tree(tmp_path), 0, 24, lambda *_: None).judgements
    stream = io.StringIO()
    with swarm_of(placed(liar=True), seed=victim) as mesh:
        findings = [each.finding for each in alone]
        audit = mesh.client.call("post_findings", root=str(tmp_path), findings=findings)
        mesh.run(victim * 0.004)
        mesh.kill(f"peer-{victim}")
        rulings = watch(Rehearsal(mesh).connect(), audit, len(alone), PlainNarrator(stream))
    assert [each.judgement.confirmed for each in rulings] == [each.confirmed for each in alone]
    assert all(len({r.reviewer for r in each.case.reviews}) == 2 for each in rulings)
    votes = [each.settled for each in rulings if each.case.is_disputed]
    assert {(vote.status, *vote.dissent) for vote in votes} == {("certified", "peer-7")}
    assert "against: peer-7 (the liar)" in stream.getvalue()


def test_the_specialist_wins_and_abstains_from_the_second_opinion(tmp_path):
    stream = io.StringIO()
    with swarm_of(placed(liar=False)) as mesh:
        findings = [finding("pkg/shell.py", 5), finding("pkg/branchy.py", kind="complexity")]
        audit = mesh.client.call("post_findings", root=str(make_tree(tmp_path)), findings=findings)
        watch(Rehearsal(mesh).connect(), audit, 2, PlainNarrator(stream))
    for line in (
        "exposure wins the review (exposure asks 1, idiom asks 10, evidence asks 100)",
        "idiom wins the second opinion (idiom asks 10, evidence asks 100, exposure abstains)",
        "evidence wins the review (evidence asks 1, idiom asks 10, exposure abstains)",
    ):
        assert line in stream.getvalue()


def test_the_demo_does_not_wait_for_ever(tmp_path, monkeypatch):
    monkeypatch.setattr("mesh.demo.watching.IDLE_POLLS_LIMIT", 20)
    narrator = PlainNarrator(io.StringIO())
    with swarm_of(placed(liar=False)) as mesh:
        client = Rehearsal(mesh).connect()
        with pytest.raises(TaskWentWrong, match="1 of 1 findings have no verdict"):
            watch(client, "never posted", 1, narrator)
        unwanted = [finding(kind="spelling")]
        audit = mesh.client.call("post_findings", root=str(tmp_path), findings=unwanted)
        with pytest.raises(TaskWentWrong, match="the reaction review failed"):
            watch(client, audit, 1, narrator)
