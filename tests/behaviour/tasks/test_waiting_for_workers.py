"""Calls of a skill with ``wait_for_workers`` wait while it has no host, and are counted."""

from contextlib import contextmanager

import pytest

from mesh.agent import Agent, Context
from mesh.core import waiting_skills
from mesh.core.settings import CoreSettings
from mesh.local.errors import Refused
from mesh.testing import LocalMesh
from protocols.tasks.handlers.backlog_counts import SKILLS_LIMIT
from protocols.tasks.parameters import TaskParameters

PAGING = CoreSettings(tasks=TaskParameters(resident_tasks=4))


def release(version="1", waits=True):
    agent = Agent(f"studio-{version}")
    options = {"version": version, "wait_for_workers": waits}

    @agent.skill(**options)
    async def render(frame: int) -> str:
        return version

    @agent.skill(version=version)
    async def plain() -> None: ...

    @agent.workflow(**options)
    async def film(ctx: Context) -> str:
        return await ctx.call("render", frame=1)

    @agent.actor("reel", key="reel").handler(**options)
    async def splice(ctx: Context, reel: str) -> str:
        return reel

    @agent.subscribe("shots", name="grading", **options)
    async def grade(ctx: Context) -> None: ...

    return agent


@contextmanager
def scaled_to_zero(agent=None):
    """Yields a mesh whose only host of the agent is down. It pages out short queues."""
    with LocalMesh(agents={"peer-3": [agent or release()]}, settings=PAGING) as mesh:
        mesh.run(2)
        mesh.kill("peer-3")
        mesh.run(10)
        yield mesh


def backlog(client, skill=""):
    return {row["skill"]: row for row in client.ask("backlog", {"skill": skill})["skills"]}


def refusal(call, *arguments, **inputs):
    with pytest.raises(Refused) as caught:
        call(*arguments, **inputs)
    return caught.value.kind


def test_every_kind_of_work_waits_and_is_counted():
    with scaled_to_zero() as mesh:
        client = mesh.client
        calls = [client.submit("render", frame=1), client.submit("film")]
        calls.append(client.submit("splice", reel="a"))
        client.publish("shots", {})
        mesh.run(5)
        counts = {skill: row["backlog"] for skill, row in backlog(client).items()}
        assert counts == {"render": 1, "film": 1, "splice": 1, "grade": 1}
        assert {"skill": "render@1", "peers": []} in client.ask("skills")
        mesh.restart("peer-3")
        assert [call.result() for call in calls] == ["1", "1", "a"]
        mesh.run(5)
        assert not any(row["backlog"] for row in backlog(client).values())


def test_other_skills_versions_and_bad_inputs_are_refused():
    with scaled_to_zero() as mesh:
        assert refusal(mesh.client.call, "plain") == "UnknownSkill"
        assert refusal(mesh.client.call, "render@2", frame=1) == "UnknownSkill"
        assert refusal(mesh.client.call, "render", frame="x") == "InvalidInput"


def test_remembering_and_forgetting_outlast_restarts_of_all_peers():
    def restart_all():
        mesh.run(2)
        for act in (mesh.kill, mesh.restart):
            act("peer-1")
            act("peer-2")
        mesh.run(10)

    with scaled_to_zero() as mesh:
        restart_all()
        call = mesh.client.submit("render", frame=1)
        row = mesh.client.ask("backlog.forget", {"skill": "render"})
        assert (row["queued"], row["wait_for_workers"]) == (1, False)
        restart_all()
        assert refusal(mesh.connect("peer-2").call, "render", frame=1) == "UnknownSkill"
        mesh.restart("peer-3")
        assert call.result() == "1"
        assert refusal(mesh.client.ask, "backlog.forget", {"skill": "film"}) == "InvalidInput"


def test_a_queue_on_disk_is_counted_with_the_age_of_its_oldest_task():
    with scaled_to_zero() as mesh:
        client = mesh.client
        # Longer tasks go first, so that the oldest ones stay on disk when the first are cancelled.
        first = list(client.submit_many("render", [{"frame": 0}] * 40))
        mesh.run(10)
        began = mesh.now
        list(client.submit_many("render", [{"frame": 1}] * 40))
        mesh.run(10)
        list(client.options(weight=5).submit_many("render", [{"frame": 2}] * 40))
        client.options(delay=50).submit("render", frame=3)
        for call in first:
            call.cancel()
        mesh.run(5)
        row = backlog(mesh.connect("peer-2"), "render")["render"]
        assert (row["queued"], row["running"]) == (80, 0)
        assert row["oldest_seconds"] == pytest.approx(mesh.now - began, abs=2)


def test_waiting_calls_move_to_the_version_that_comes_back_which_may_stop_waiting():
    def deploy(version):
        peer.skills = tuple(skill for skill in skills if skill.spec().version == version)
        peer.host()
        mesh.run(3)

    agents = {"peer-3": [release("1"), release("2", waits=False)]}
    with LocalMesh(agents=agents, settings=PAGING) as mesh:
        peer = mesh._world.peers[2]  # noqa: SLF001
        skills = peer.skills
        for version in (None, "1", None):
            deploy(version)
        pinned = list(mesh.client.submit_many("render@1", [{"frame": 0}] * 20))
        calls = list(mesh.client.submit_many("render", [{"frame": 1}] * 20))
        deploy("2")
        assert {call.result() for call in calls} == {"2"}
        assert backlog(mesh.client)["render"]["queued"] == len(pinned)
        deploy(None)
        assert refusal(mesh.client.call, "render", frame=1) == "UnknownSkill"
        deploy("1")
        assert {call.result() for call in pinned} == {"1"}


def test_more_skills_than_one_answer_holds_are_counted_once(monkeypatch):
    async def idle() -> None: ...

    agent, names = Agent("many"), [f"s{number:02}" for number in range(SKILLS_LIMIT + 8)]
    monkeypatch.setattr(waiting_skills, "WAITING_SKILLS_LIMIT", len(names))
    for name in (*names, "z"):
        agent.skill(name=name, wait_for_workers=True)(idle)
    with scaled_to_zero(agent) as mesh:
        for name in names:
            for key in "abcdef":
                mesh.client.options(key=f"{key}{name}.").submit(name)
        counts = {skill: row["queued"] for skill, row in backlog(mesh.client).items()}
        assert counts == dict.fromkeys(names, 6)
        assert refusal(mesh.client.call, "z") == "UnknownSkill"


def test_a_call_waits_for_a_label_that_no_worker_has_yet():
    with LocalMesh(agents=[release()]) as mesh:
        call = mesh.client.options(requires="gpu").submit("render", frame=1)
        assert "the label gpu" in mesh.client.task(call.id)["waits_for"]
        assert refusal(mesh.client.options(requires="gpu").call, "plain") == "MissingLabel"
        call.cancel()


def test_a_token_sees_the_backlog_of_its_own_skills_only():
    with LocalMesh(agents=[release()], takes=5) as mesh:
        mesh.client.submit("render", frame=1)
        token = mesh.client.tokens.create("scaler", skills=["render"], read_only=True).token
        scaler = mesh.connect(token=token)
        mesh.run(1)
        assert {skill: row["running"] for skill, row in backlog(scaler).items()} == {"render": 1}
        assert refusal(backlog, scaler, "film") == "Forbidden"
