"""A release with shards beside the version at hand: clients work with both, peers do not mix."""

import asyncio

import pytest

from mesh import AsyncClient, Client
from tests.support.processes.rig import until
from tests.support.releases.release import FIRST, SECOND, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]
TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
PATIENCE_S = 60
USAGE = 2
ENDLESS = "with recursive r(x) as (select 1 union all select x + 1 from r) select max(x) from r"


@pytest.fixture(scope="module", params=[FIRST, SECOND], ids=lambda release: release.commit)
def release(request):
    return request.param


@pytest.fixture(scope="module")
def folders(release):
    """A running mesh of the release, and one that the version at hand has taken over from it."""
    with mesh_folder() as old, mesh_folder() as migrated:
        for folder in (old, migrated):
            release.at(folder).mesh("up", "--peers", "2", "--detach")
        at_hand(migrated).mesh("down")
        at_hand(migrated).mesh("up", "--detach")
        yield old, migrated


@pytest.fixture(params=[0, 1], ids=["release", "at-hand"])
def address(request, folders):
    return socket_of(folders[request.param], "peer-1")


def test_work_with_the_state_of_a_trace_runs_at_each_peer(address):
    with Client(address=address) as client:
        traced = client.options(traceparent=TRACEPARENT, tracestate="congo=1")
        for name in ("peer-1", "peer-2"):
            assert traced.options(to=name).call("echo", text="hello") == {"text": "hello"}


def test_people_are_asked_in_a_migrated_mesh(folders):
    with Client(address=socket_of(folders[1], "peer-2")) as client:
        handle = client.submit("mesh.people", text="Shall we?")
        told = client.ask("questions")
        assert told["silent"] == []
        (question,) = told["questions"]
        client.answer(question["id"], "we shall")
        assert handle.result(20) == "we shall"


def test_a_question_that_is_withdrawn_costs_no_connection(address):
    async def main():
        async with AsyncClient(address=address) as client:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.5):
                    await client.board.sql(ENDLESS, seconds=2)
            before = client._transport._sock  # noqa: SLF001 - a broken connection is mended unseen
            assert await client.call("echo", text="hello") == {"text": "hello"}
            assert client._transport._sock is before  # noqa: SLF001

    asyncio.run(main())


def test_peers_of_one_folder_are_not_upgraded_one_by_one(release, folders):
    older = release.at(folders[0])
    peer = older.mesh("peers").rows[1]
    older.kill(peer["name"], peer["pid"])
    refused = at_hand(folders[0]).mesh("up", "--detach", expect=USAGE)
    assert "`mesh down`" in refused.err
    older.mesh("up", "--detach")


def test_the_release_refuses_a_migrated_folder(release, folders):
    newer = at_hand(folders[1])
    newer.mesh("down", "peer-2")
    refused = release.at(folders[1]).mesh("up", "--detach", expect=USAGE)
    assert "a newer stigmesh wrote it" in refused.err
    newer.mesh("up", "--detach")


def test_peers_on_two_hosts_refuse_each_other_and_say_why(release):
    with mesh_folder() as anna, mesh_folder() as bert:
        older, newer = release.at(anna), at_hand(bert)
        older.mesh("init", "--name", "anna")
        older.mesh("up", "--detach")
        release.at(bert).mesh("join", older.mesh("invite").rows[0]["token"], "--name", "bert")
        release.at(bert).mesh("up", "--detach")
        until(lambda: len(older.mesh("peers").rows) == 2, "the second peer", PATIENCE_S)
        release.at(bert).stop("kill -9")
        newer.mesh("migrate", "--export", "bert.state")
        newer.mesh("up", "--detach")

        def has_said(version, words):
            return words in version.mesh("doctor", expect=None).out

        until(lambda: has_said(newer, "no-common-version"), "the new peer's reason", PATIENCE_S)
        if release != FIRST:  # Its doctor does not ask why a member is missing.
            until(lambda: has_said(older, "mesh migrate"), "the old peer's reason", PATIENCE_S)
        assert [row["name"] for row in newer.mesh("peers").rows if row["state"] == "alive"] == [
            "bert"
        ]
