"""The swarm reviews findings during the scan, and the report is that of the final ranking."""

import io
from itertools import permutations

import msgspec
import pytest

from mesh.demo import planning
from mesh.demo.analysers import ANALYSERS
from mesh.demo.audit import audit_alone, audit_on_mesh
from mesh.demo.crew import Arrival
from mesh.demo.face import AGENTS_BY_PEER
from mesh.demo.narration import PlainNarrator
from tests.unit.mesh.demo.rehearsal import Ended, Rehearsal, swarm_of
from tests.unit.mesh.demo.trees import make_tree

TOP = 3
FILES = ("latin.py", "pkg/branchy.py", "pkg/shell.py")


@pytest.fixture(scope="module")
def tree(tmp_path_factory):
    root = make_tree(tmp_path_factory.mktemp("tree"))
    units = planning.plan(root).units
    return root, {(u.analyser, u.path): ANALYSERS[u.analyser](root, u.path) for u in units}


def audit(tree, first, monkeypatch, pause_s):
    """Audits the tree so that the scans of these files end first, and in this order."""
    root, scans = tree

    def gather(_, streams):
        units = [(s.name, n, each["path"]) for s in streams for n, each in enumerate(s.inputs)]
        units.sort(key=lambda unit: first.index(unit[2]) if unit[2] in first else len(first))
        for name, place, path in units:
            value = msgspec.to_builtins(scans[name, path])
            yield Arrival(name, place, Ended("t", "done", value, None, 1, "peer-3"))

    monkeypatch.setattr("mesh.demo.audit.gather", gather)
    stream = io.StringIO()
    with swarm_of(AGENTS_BY_PEER) as swarm:
        mesh = Rehearsal(swarm)
        mesh.pause_s = pause_s
        made = audit_on_mesh(root, 0, TOP, mesh, PlainNarrator(stream), chaos=False)
        opened = [entry.value["finding"]["path"] for entry in swarm.client.board.ls("findings/")]
    return made, opened, stream.getvalue()


def test_an_auction_a_reaction_and_a_vote_show_before_the_second_file_is_scanned(tree, monkeypatch):
    *_, told = audit(tree, FILES, monkeypatch, pause_s=5)
    early = told.partition("6 of 18 tasks done")[0].partition("5 of 18 tasks done")[0]
    assert early != told
    for text in ("wins the review", "reviews/01: ", "verdicts/01: "):
        assert text in early


@pytest.mark.parametrize("first", list(permutations(FILES))[::2])
def test_the_order_of_the_scans_does_not_change_the_result(tree, monkeypatch, first):
    made, opened, _ = audit(tree, first, monkeypatch, pause_s=0)
    alone = audit_alone(tree[0], 0, TOP, lambda *_: None)
    assert opened[0] == first[0]
    assert (made.findings, made.duplicates) == (alone.findings, alone.duplicates)
    assert [(each.finding, each.confirmed) for each in made.judgements] == [
        (each.finding, each.confirmed) for each in alone.judgements
    ]
    highest, *others = made.judgements
    disputed = [each for each in others if each.tally == "1:1"]
    assert [vote.finding for vote in made.settled] == [
        each.finding.key for each in (highest, *disputed)
    ]
