"""A peer leaves the skills of its blocked workers to others, but never to nobody."""

from functools import partial

from msgspec.structs import replace

from mesh import Agent
from mesh.testing import LocalMesh
from protocols.signals import BLOCKED_WORKER, TroubleNoted


def mesh_with(*versions):
    agent = Agent("shop")
    for version in versions:

        @agent.skill(version=version)
        async def work() -> None:
            pass

    return LocalMesh(peers=2, agents=agent)


def sick_while_blocked(mesh, *blocked):
    peers = mesh._world.peers  # noqa: SLF001
    for peer, is_blocked in zip(peers, blocked, strict=True):
        peer.submit(TroubleNoted(BLOCKED_WORKER, "it is blocked" * is_blocked))
        peer.with_remote_workers = partial(replace, blocked=(("work", "2"),) * is_blocked)
        peer.host()
    mesh.run(2)
    return [bool(peer.core.sick_skills()) for peer in peers]


def test_a_skill_is_left_only_to_a_peer_that_is_not_blocked():
    with mesh_with("2") as mesh:
        assert sick_while_blocked(mesh, True, True) == [False, False]
        assert sick_while_blocked(mesh, True, False) == [True, False]
        assert sick_while_blocked(mesh, True, True) == [False, False]
        assert sick_while_blocked(mesh, False, True) == [False, True]
        assert sick_while_blocked(mesh, False, False) == [False, False]


def test_a_skill_stays_if_calls_could_get_an_older_version_instead():
    with mesh_with("1", "2") as mesh:
        assert sick_while_blocked(mesh, True, False) == [False, False]
