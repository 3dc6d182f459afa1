"""The demo's reviewers, clerk and jurors, which only the blackboard connects."""

import io

import pytest

from mesh.demo.audit import audit_alone
from mesh.demo.cases import Case
from mesh.demo.crew import TaskWentWrong
from mesh.demo.face import placed
from mesh.demo.narration import PlainNarrator
from mesh.demo.watching import Watcher
from tests.unit.mesh.demo.rehearsal import Rehearsal, swarm_of
from tests.unit.mesh.demo.trees import finding, make_tree


def post(mesh, root, findings, narrator):
    """Opens a case for each finding, and returns their watcher."""
    cases = [
        Case(audit="a", root=str(root), number=number, finding=each, is_highest=number == 1)
        for number, each in enumerate(findings, 1)
    ]
    mesh.client.call("post_findings", cases=cases)
    return Watcher(Rehearsal(mesh).connect(), "a", narrator)


@pytest.mark.sweep(2)
@pytest.mark.parametrize("victim", range(1, 7))
def test_the_verdicts_are_those_of_one_process_despite_a_liar_and_a_kill(tmp_path, victim):
    alone = audit_alone(make_tree(tmp_path), 0, 24, lambda *_: None).judgements
    stream = io.StringIO()
    with swarm_of(placed(liar=True), seed=victim) as mesh:
        watcher = post(mesh, tmp_path, [each.finding for each in alone], PlainNarrator(stream))
        mesh.run(victim * 0.004)
        mesh.kill(f"peer-{victim}")
        rulings = watcher.wait(range(1, len(alone) + 1))
    assert [each.judgement.confirmed for each in rulings] == [each.confirmed for each in alone]
    assert all(len({r.reviewer for r in each.case.reviews}) == 2 for each in rulings)
    votes = [each.settled for each in rulings if each.case.is_disputed]
    assert {(vote.status, *vote.dissent) for vote in votes} == {("certified", "peer-7")}
    assert "against: peer-7 (the liar)" in stream.getvalue()


def test_the_specialist_wins_and_abstains_from_the_second_opinion(tmp_path):
    stream = io.StringIO()
    with swarm_of(placed(liar=False)) as mesh:
        findings = [finding("pkg/shell.py", 5), finding("pkg/branchy.py", kind="complexity")]
        post(mesh, make_tree(tmp_path), findings, PlainNarrator(stream)).wait([1, 2])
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
            Watcher(client, "never posted", narrator).wait([1])
        findings = [finding("pkg/shell.py", 5), finding(kind="spelling")]
        watcher = post(mesh, make_tree(tmp_path), findings, narrator)
        with pytest.raises(TaskWentWrong, match="the reaction review failed"):
            watcher.wait([1, 2])


def test_a_failed_case_that_has_dropped_off_the_list_does_not_matter(tmp_path):
    narrator = PlainNarrator(io.StringIO())
    with swarm_of(placed(liar=False)) as mesh:
        watcher = post(mesh, make_tree(tmp_path), [finding(kind="spelling")], narrator)
        mesh.run_until(lambda: mesh.client.tasks("dead"))
        later = Case(audit="a", root=str(tmp_path), number=2, finding=finding(), is_highest=True)
        mesh.client.call("post_findings", cases=[later])
        assert [ruling.case.number for ruling in watcher.wait([2])] == [2]


def test_votes_that_are_alike_are_told_once_and_summed_up(tmp_path):
    stream = io.StringIO()
    with swarm_of(placed(liar=True)) as mesh:
        cases = [
            Case(audit="a", root=str(tmp_path), number=n, finding=finding(line=n), is_highest=True)
            for n in (1, 2, 3)
        ]
        mesh.client.call("post_findings", cases=cases)
        Watcher(Rehearsal(mesh).connect(), "a", PlainNarrator(stream)).wait([3, 2, 1])
    assert stream.getvalue().count("by 6 to 1, certified") == 1
    assert "votes: 1 certified; against: peer-7 (the liar) in 1\n" in stream.getvalue()
