"""A withdrawn peer leaves a skill to others only if they can take its calls."""

from mesh import Agent, Bid
from mesh.testing import LocalMesh
from protocols.signals import BOARD_LACKS_ROOM, TroubleNoted


def shop(*versions):
    agent = Agent("shop")

    def add(version):
        @agent.skill(version=version)
        def work() -> str:
            return version

    for version in versions:
        add(version)
    return agent


def left_by_first_peer(mesh, *labels):
    peers = mesh._world.peers  # noqa: SLF001
    for peer, own in zip(peers, labels, strict=False):
        peer.labels = own
        peer.host()
    peers[0].submit(TroubleNoted(BOARD_LACKS_ROOM, "no room"))
    mesh.run(3)
    assert peers[0].core.partitions.troubles.withdrawn
    return [skill for skill in peers[0].core.sick_skills() if skill.startswith("work@")]


def test_a_skill_stays_until_another_host_has_the_same_labels():
    with LocalMesh(agents=shop("1", "2"), seed=1) as mesh:
        assert not left_by_first_peer(mesh, ("eu", "gpu"), ("eu",), ("gpu",))
        assert mesh.client.options(requires=["eu", "gpu"]).submit("work").result(10) == "2"
        assert len(left_by_first_peer(mesh, ("eu", "gpu"), ("big", "eu", "gpu"))) == 2
        assert mesh.client.options(to="peer-1").submit("work").result(10) == "2"


def test_a_call_that_names_the_peer_does_not_get_an_older_version():
    with LocalMesh(agents={"peer-1": shop("1", "2"), "peer-2": shop("2")}, seed=1) as mesh:
        left_by_first_peer(mesh)
        assert mesh.client.options(to="peer-1").submit("work").result(10) == "2"


def test_the_only_agent_that_bids_still_gets_the_task():
    willing, unwilling = shop("1"), shop("1")
    willing.quote("work")(lambda: Bid(cost=1))
    unwilling.quote("work")(lambda: None)
    with LocalMesh(agents={"peer-1": willing, "peer-2": unwilling}, seed=1) as mesh:
        left_by_first_peer(mesh)
        assert mesh.client.submit("work").result(10) == "1"


def test_tasks_that_name_the_peer_run_within_their_concurrency_limit():
    agent = Agent("shop")

    @agent.skill(concurrency=1, slots=4)
    def work() -> None:
        pass

    with LocalMesh(agents=agent, takes=2, seed=1) as mesh:
        assert left_by_first_peer(mesh)
        began = mesh.now
        for task in [mesh.client.options(to="peer-1").submit(work) for _ in range(3)]:
            task.result(20)
        assert mesh.now - began >= 6
