"""A new reaction or subscription waits while one like it is no longer declared."""

import pytest

from mesh import Agent
from mesh.local.notices.stalls import of_reaction, of_subscription
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import deploy, restart_all

INVOICES = 6


class Reactions:
    skip, keep = {"start": "now"}, {"renamed_from": "pay"}

    def declare(self, agent, name, handler, **options):
        agent.on("invoices/", name=name, **options)(handler)

    def add(self, mesh, keys):
        mesh.client.board.put_many({f"invoices/{key}": 100 for key in keys})

    def stalls(self, mesh):
        return {row["reaction"]: row["stalled"] for row in mesh.client.reactions()}

    def findings(self, mesh):
        return [each for row in mesh.client.reactions() for each in of_reaction(row)]

    def remove(self, mesh, name):
        mesh.client.remove_reaction(name)


class Subscriptions:
    skip, keep = {"start": "end"}, {"name": "pay"}

    def declare(self, agent, skill, handler, **options):
        agent.subscribe("invoices", **{"name": skill, **options})(agent.skill(name=skill)(handler))

    def add(self, mesh, keys):
        mesh.client.publish_many("invoices", [{"key": str(key)} for key in keys])

    def stalls(self, mesh):
        return {row["subscription"]: row["stalled"] for row in mesh.client.topics()}

    def findings(self, mesh):
        return [each for row in mesh.client.topics() for each in of_subscription(row)]

    def remove(self, mesh, name):
        mesh.client.unsubscribe("invoices", name)


@pytest.fixture(params=[Reactions(), Subscriptions()], ids=["reaction", "subscription"])
def kind(request):
    return request.param


def paying(kind, paid, *names, agent="accounts", **options):
    made = Agent(agent)
    for name in names:
        kind.declare(made, name, lambda key: paid.append(key), **options)
    return made


def pay_all(kind, mesh):
    kind.add(mesh, range(INVOICES))
    mesh.run(5)


@pytest.mark.parametrize("agent", ["accounts", "billing"])
@pytest.mark.parametrize("fix", ["keep", "skip", "repeat", "remove"])
def test_a_rename_waits_until_its_author_says_what_is_meant(kind, fix, agent):
    paid = []
    with TokenMesh(agents=paying(kind, paid, "pay")) as mesh:
        pay_all(kind, mesh)
        renamed = paying(kind, paid, "settle", agent=agent)
        if agent == "billing":
            deploy(mesh, Agent("idle"))
            mesh.run(5)
        deploy(mesh, renamed, "peer-2")  # Otherwise the old code still runs beside it.
        mesh.run(5)
        deploy(mesh, renamed)
        restart_all(mesh)
        assert len(paid) == INVOICES
        assert "may replace pay, whose" in kind.stalls(mesh)["settle"]
        advice = {each.subject.split()[0]: each.remedy for each in kind.findings(mesh)}
        assert advice["settle"].startswith(f'write {min(kind.keep)}="pay"')
        if fix == "remove":
            kind.remove(mesh, "pay")
        else:
            options = {"start": "beginning"} if fix == "repeat" else getattr(kind, fix)
            deploy(mesh, paying(kind, paid, "settle", agent=agent, **options))
        mesh.run(10)
        kind.add(mesh, ["later"])
        mesh.run(5)
    assert len(paid) == INVOICES * (1 if fix in ("keep", "skip") else 2) + 1


def test_a_name_that_is_added_beside_the_old_one_does_not_wait(kind):
    paid = []
    with TokenMesh(agents=paying(kind, paid, "pay")) as mesh:
        pay_all(kind, mesh)
        deploy(mesh, paying(kind, paid, "pay", "audit"), "peer-2")
        mesh.run(10)
    assert len(paid) == 2 * INVOICES


def test_another_agents_newcomer_waits_only_while_the_old_agent_is_down(kind):
    paid = []
    with TokenMesh(agents=paying(kind, paid, "pay")) as mesh:
        pay_all(kind, mesh)
        deploy(mesh, Agent("idle"))
        restart_all(mesh)
        deploy(mesh, paying(kind, paid, "audit", agent="auditors"), "peer-2")
        mesh.run(10)
        assert len(paid) == INVOICES
        deploy(mesh, paying(kind, paid, "pay"), "peer-1")
        mesh.run(10)
        assert not any(kind.stalls(mesh).values())
    assert len(paid) == 2 * INVOICES


def test_a_dropped_name_that_another_has_continued_does_not_hold_up_a_new_one():
    kind, paid = Reactions(), []
    with TokenMesh(agents=paying(kind, paid, "pay")) as mesh:
        pay_all(kind, mesh)
        deploy(mesh, paying(kind, paid, "settle", agent="billing", renamed_from="pay"))
        deploy(mesh, paying(kind, paid, "audit", agent="auditors"), "peer-2")
        mesh.run(10)
    assert len(paid) == 2 * INVOICES
