"""An `above=` reaction fires again after a fall that its leader did not see at the time."""

import pytest
from msgspec.structs import replace

from mesh import Agent, Context, Edits
from mesh.local.requests.board_requests import _edit
from protocols.blackboard.key_versions import KeyVersions
from protocols.blackboard.values.key_state import KeyState
from protocols.reactions.share import Share
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import settled, watching

KEY = "jobs/a"
writer = Agent("writer")


@writer.workflow
async def count(ctx: Context, by: int) -> None:
    await ctx.board.increment(KEY, by)


RAISES = {
    "counter": lambda client, by: client.board.increment(KEY, by),
    "workflow": lambda client, by: client.call("count", by=by),
    "pheromone": lambda client, by: client.board.deposit(KEY, by, half_life="30d"),
}


@pytest.fixture
def unseen(monkeypatch):
    """Returns a function that runs some writes while all leaders' copies are being fetched."""

    def run(mesh, *writes):
        with monkeypatch.context() as patch:
            patch.setattr(KeyVersions, "must_wait", lambda *_: True)
            patch.setattr(KeyVersions, "is_catching_up", lambda *_: True)
            for write in writes:
                write()
                mesh.run(2)
        settled(mesh)

    return run


def levels(seen):
    return [round(value) for _, value in seen]


@pytest.mark.parametrize("kind", RAISES)
@pytest.mark.parametrize("second", ["peer-1", "peer-2"])
def test_a_level_that_is_deleted_and_raised_between_two_looks_fires_again(unseen, kind, second):
    agent, seen = watching(above=3)
    add = RAISES[kind]
    with TokenMesh(agents=[agent, writer]) as mesh:
        add(mesh.client, 5)
        settled(mesh)
        unseen(mesh, lambda: mesh.client.board.delete(KEY), lambda: add(mesh.connect(second), 7))
        assert levels(seen) == [5, 7]
        unseen(mesh, *[lambda peer=peer: add(mesh.connect(peer), 1) for peer in mesh.peers])
    assert levels(seen) == [5, 7]


@pytest.mark.parametrize("is_watched", [True, False])
@pytest.mark.parametrize("is_same_writer", [True, False])
@pytest.mark.parametrize(("is_fully_seen", "expected"), [(True, [5, 7]), (False, [5])])
def test_a_delete_that_arrives_after_a_rise_is_a_fall_if_it_removes_all_that_had_fired(
    unseen, is_watched, is_same_writer, is_fully_seen, expected
):
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        mesh.client.board.increment(KEY, 9)
        settled(mesh)
        mesh.client.board.delete(KEY)
        seen.clear()
        leader = mesh.client.tasks()[0]["custodian"]
        near, far = [peer for peer in mesh.peers if peer != leader]
        first, second = mesh.connect(leader).board, mesh.connect(near).board
        mesh.run(1)
        first.increment(KEY, 2)
        if is_fully_seen:
            first.increment(KEY, 3)
        settled(mesh)
        mesh.partition([far], [leader, near])
        if not is_fully_seen:
            first.increment(KEY, 3)
        mesh.run(10)
        writes = (
            lambda: mesh.connect(far).board.delete(KEY),
            lambda: (first if is_same_writer else second).increment(KEY, 7),
            mesh.heal,
            lambda: mesh.run(30),
        )
        if is_watched:
            for write in writes:
                write()
                mesh.run(2)
        else:
            unseen(mesh, *writes)
        assert first.get(KEY) == (7 if is_fully_seen else 10)
        second.increment(KEY, 1)
        settled(mesh)
    assert levels(seen) == expected


def test_a_pheromone_that_another_peer_keeps_high_fires_once():
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        mesh.client.board.deposit(KEY, 50, half_life=1)
        for _ in range(40):
            mesh.run(1)
            mesh.connect("peer-2").board.deposit(KEY, 50, half_life=1)
    assert len(seen) == 1


def test_a_counter_that_stays_high_while_its_first_increments_expire_fires_once():
    """An import or the local protocol can give an increment a time to live."""
    agent, seen = watching(above=3)
    edit = _edit(KEY, "increment", 5, ttl_ms=10_000)
    expiring = Edits()._add(edit)  # noqa: SLF001
    with TokenMesh(agents=agent) as mesh:
        for peer in mesh.peers * 2:
            mesh.connect(peer).board.write(expiring)
            mesh.run(7)
            assert mesh.client.board.get(KEY) == 5
    assert levels(seen) == [5]


def test_a_counter_that_stays_high_without_a_lost_increment_does_not_fire_at_once(monkeypatch):
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        for peer, amount in (("peer-1", 5), ("peer-2", 7)):
            mesh.connect(peer).board.increment(KEY, amount)
            settled(mesh)
        replicas = [peer.core.board.replica for peer in mesh.world.peers]
        cells = list(replicas[0].state(KEY).cells())
        kept, read = (
            [max(cells, key=lambda cell: max(op.stamp for op, _ in cell))],
            KeyVersions.version,
        )

        def read_without_first(*arguments):
            with monkeypatch.context() as patch:
                patch.setattr(KeyState, "cells", lambda *_, **__: iter(kept))
                patch.setattr(KeyVersions, "includes", lambda *_: False)
                return replace(read(*arguments), digest=b"other", level=7)

        monkeypatch.setattr(KeyVersions, "version", read_without_first)
        for replica in replicas:
            replica.touch(KEY)
        mesh.client.board.put("other", 1)
        settled(mesh)
        mesh.run(30)
        assert len(mesh.client.tasks()) == 1
    assert levels(seen) == [5]


def test_a_counter_that_one_request_deletes_and_raises_has_not_fallen():
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        for peer, level in zip(("peer-1", *mesh.peers * 2), (6, 7, 8, 9, 2, 10, 5), strict=True):
            mesh.connect(peer).board.write(Edits().delete(KEY).increment(KEY, level - 1))
            settled(mesh)
            mesh.connect(peer).board.increment(KEY, 1)
            settled(mesh)
    assert levels(seen) == [5, 9]


def test_a_gauge_that_never_falls_far_enough_fires_once(unseen):
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        first, second, third = (mesh.connect(peer).board for peer in mesh.peers)
        first.increment(KEY, 5)
        settled(mesh)
        unseen(mesh, lambda: second.increment(KEY, 9), lambda: first.increment(KEY, -5))
        unseen(mesh, lambda: third.increment(KEY, 9), lambda: second.increment(KEY, -9))
    assert levels(seen) == [5]


def test_a_leader_whose_copy_waits_notes_a_fall_and_starts_its_task_afterwards(monkeypatch):
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        mesh.client.board.increment(KEY, 5)
        settled(mesh)
        with monkeypatch.context() as patch:
            patch.setattr(KeyVersions, "must_wait", lambda *_: True)
            for amount in (-5, 7):
                mesh.client.board.increment(KEY, amount)
                mesh.run(2)
            assert len(mesh.client.tasks()) == 1
        settled(mesh)
    assert levels(seen) == [5, 7]


def test_a_request_that_deletes_a_counter_and_raises_it_twice_is_no_fall():
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        for peer in mesh.peers * 2:
            mesh.connect(peer).board.write(Edits().delete(KEY).increment(KEY, 4).increment(KEY, 1))
            settled(mesh)
    assert levels(seen) == [5]


def test_a_burst_of_increments_after_an_unseen_delete_fires_again(unseen):
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        board = mesh.client.board
        board.increment(KEY, 5)
        settled(mesh)
        burst = Edits().increment(KEY, 4).increment(KEY, 3)
        unseen(mesh, lambda: board.delete(KEY), lambda: board.write(burst))
    assert levels(seen) == [5, 7]


@pytest.mark.parametrize("has_old_op", [True, False])
def test_a_copy_that_waits_for_a_renewal_sees_no_fall(monkeypatch, has_old_op):
    """A fetch may tell it that the old op is superseded before it brings the new one."""
    agent, seen = watching(above=3)
    with TokenMesh(agents=agent) as mesh:
        replicas = [peer.core.board.replica for peer in mesh.world.peers]
        mesh.client.board.deposit(KEY, 6, half_life=10)
        mesh.run(7)
        cells, read = list(replicas[0].state(KEY).cells()) * has_old_op, KeyVersions.version

        def read_old_copy(*arguments):
            with monkeypatch.context() as patch:
                patch.setattr(KeyState, "cells", lambda *_, **__: iter(cells))
                return read(*arguments)

        def look():
            for replica in replicas:
                replica.touch(KEY)
            mesh.client.board.put("other", 1)
            mesh.run(1)

        with monkeypatch.context() as patch:
            patch.setattr(KeyVersions, "must_wait", lambda *_: True)
            patch.setattr(KeyVersions, "version", read_old_copy)
            mesh.client.board.deposit(KEY, 6, half_life=10)
            mesh.run(5)
            look()
        look()
        settled(mesh)
    assert levels(seen) == [6]


def test_a_queued_level_keeps_its_place_while_a_waiting_copy_cannot_judge_it(monkeypatch):
    agent, _ = watching(above=3)
    with TokenMesh(agents=agent) as mesh, monkeypatch.context() as patch:
        settled(mesh)
        patch.setattr(KeyVersions, "must_wait", lambda *_: True)
        mesh.client.board.increment(KEY, 5)
        mesh.run(1)
        pending = set()
        patch.setattr(KeyVersions, "includes", lambda *_: False)
        patch.setattr(Share, "note_behind", lambda share, _: pending.add(share))
        mesh.client.board.increment(KEY, 1)
        mesh.run(1)
        assert [share.first_queued(2) for share in pending] == [[KEY]]
