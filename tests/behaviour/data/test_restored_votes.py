"""Votes in a mesh that was restored from a backup of three electors, and has only one."""

import pytest

from mesh import Agent, Context, Refused
from mesh.backup.restore_journal import log_start
from mesh.core.records import encode_entries
from protocols.partitions.founding import found
from protocols.partitions.routes import Generation
from protocols.voting.commands import ProposeElectorate
from protocols.voting.ledger import State
from tests.support.local_mesh.token_mesh import TokenMesh

agent = Agent("refunds")


@agent.skill
def judge() -> str:
    return "approve"


@agent.workflow
async def review(ctx: Context) -> list:
    decision = await ctx.decide(judge)
    return [len(decision.votes), decision.warning]


@pytest.fixture
def mesh(monkeypatch, request):
    monkeypatch.setattr(
        "simulations.world.world.found", lambda *given: found(*given, generation=Generation(2, 0))
    )
    made = TokenMesh(agents=agent, electors=1)
    start = log_start(
        State((), (), ()), 1, 3, bytes(32), votes_wait=getattr(request, "param", True)
    )
    made.world.peers[0].disk.checkpoint([encode_entries([("log", start)])], 0)
    with made:
        yield made


def elect(mesh, epoch, count):
    bundle = mesh.world.sign_roll(epoch, tuple(peer.peer for peer in mesh.world.peers[:count]))
    assert mesh.world.peers[0].submit(ProposeElectorate(bundle)) is None
    mesh.run(5)


def test_votes_wait_for_the_former_number_and_say_so(mesh):
    run = mesh.client.submit(review)
    for peer in ("peer-1", "peer-3"):
        with pytest.raises(Refused, match=r"1 of the 3 electors.*restore --resume"):
            mesh.connect(peer).decide(judge, deadline=4)
    assert any("1 of the 3 electors" in line.text for line in mesh.logs)
    elect(mesh, 2, 2)
    elect(mesh, 3, 3)
    assert run.result() == [3, ""]
    elect(mesh, 4, 2)
    assert mesh.client.ask("restore.electors") is None, "an operator may remove electors later"


def test_a_resume_at_any_peer_accepts_the_present_electors_for_good(mesh):
    run = mesh.client.submit(review)
    mesh.run(2)
    assert mesh.connect("peer-3").ask("restore.resume")["electors"]["present"] == 1
    assert run.result() == [1, ""]
    mesh.kill("peer-2")
    mesh.restart("peer-2")
    mesh.run(3)
    assert mesh.connect("peer-2").decide(judge, deadline=5).warning == ""


def test_the_wait_has_no_end(mesh):
    mesh.run(5)
    assert mesh.client.ask("restore.electors")["wait_s"] is None


@pytest.mark.parametrize("mesh", [False], indirect=True)
def test_votes_go_on_with_a_warning_if_the_backup_does_not_know_its_electors(mesh):
    assert "1 of the 3 electors" in mesh.connect("peer-2").decide(judge).warning
    mesh.kill("peer-1")
    mesh.restart("peer-1")
    mesh.run(5)
    assert mesh.connect("peer-1").ask("restore.electors")["wait_s"] == 0
    run = mesh.client.submit(review)
    assert "1 of the 3 electors" in run.result()[1]
    assert "1 of the 3 electors" in str(mesh.client.ask("task", {"task": run.id})["warnings"])
