"""Blobs of a simulated mesh: put, got elsewhere, and got when their holder is back."""

import pytest

from mesh import BlobRef
from mesh.agent import Agent, Context
from mesh.client import Refused
from mesh.testing import LocalMesh

library = Agent("library")


@library.skill(retries=0)
async def shout(ctx: Context, book: BlobRef) -> BlobRef:
    return await ctx.blobs.put((await ctx.blobs.get(book)).upper())


@library.skill(retries=0)
def count(ctx: Context, book: BlobRef) -> int:
    return len(ctx.blobs_sync.get(book))


def local_mesh(seed: int = 5) -> LocalMesh:
    return LocalMesh(peers=3, agents=library, seed=seed)


def test_a_handler_gets_what_a_client_put_at_another_peer() -> None:
    with local_mesh() as mesh:
        blobs = mesh.connect("peer-1").blobs
        content = b"the quick brown fox " * 10_000
        ref = blobs.put(content)
        at_two = mesh.client.options(to="peer-2")
        assert at_two.call("count", book=ref) == len(content)
        loud = mesh.client.options(to="peer-3").call("shout", book=ref)
        assert blobs.get(loud) == content.upper()
        assert blobs.rm(ref)
        assert [row.blob for row in blobs.ls().blobs] == [loud["blob"]]


def put_at_a_peer_that_dies_alone(mesh: LocalMesh, content: bytes) -> BlobRef:
    mesh.kill("peer-2")
    mesh.kill("peer-3")
    ref = mesh.connect("peer-1").blobs.put(content)
    mesh.kill("peer-1")
    mesh.restart("peer-2")
    mesh.restart("peer-3")
    return ref


def test_a_handlers_blob_outlives_its_peer_and_then_the_next_one() -> None:
    with local_mesh() as mesh:
        last = mesh.connect("peer-3")
        books = [last.blobs.put(b"book %d" % n) for n in range(6)]
        made = [last.options(to="peer-1").call("shout", book=book) for book in books]
        mesh.kill("peer-1")
        mesh.run(40)
        mesh.kill("peer-2")
        assert [last.blobs.get(ref, wait=1) for ref in made] == [b"BOOK %d" % n for n in range(6)]


def test_a_fetch_waits_for_a_holder_that_is_away() -> None:
    with local_mesh() as mesh:
        ref = put_at_a_peer_that_dies_alone(mesh, b"x" * 300_000)
        mesh.run(20)
        handle = mesh.connect("peer-2").options(to="peer-2").submit("count", book=ref)
        mesh.run(3)
        mesh.restart("peer-1")
        assert handle.result() == 300_000


def test_a_fetch_asks_a_holder_that_came_back_while_the_others_were_asked() -> None:
    with local_mesh() as mesh:
        ref = put_at_a_peer_that_dies_alone(mesh, b"x")
        reader = mesh.connect("peer-2")
        mesh.run(20)
        mesh.pause("peer-3", 0.5)  # So its answer comes when the holder is a member again.
        mesh.restart("peer-1")
        assert reader.blobs.get(ref) == b"x"


def test_what_nobody_has_is_refused() -> None:
    with local_mesh() as mesh, pytest.raises(Refused, match="NoHolder"):
        mesh.client.blobs.get("0" * 64)


def test_each_peer_removes_its_own_upload_of_the_same_bytes() -> None:
    with LocalMesh(peers=2, agents=library, seed=5) as mesh:
        one, two = (mesh.connect(peer).blobs for peer in mesh.peers)
        ref = one.put(b"same")
        two.put(b"same")
        assert [one.rm(ref), one.rm(ref), two.get(ref), two.rm(ref)] == [True, False, b"same", True]
        assert one.ls().blobs == two.ls().blobs == []


def test_a_caller_can_insist_on_a_second_disk() -> None:
    with LocalMesh(peers=2, agents=library, seed=5) as mesh:
        blobs = mesh.connect("peer-1").blobs
        blobs.put(b"one", min_copies=2)
        mesh.kill("peer-2")
        with pytest.raises(Refused, match=r"TooFewCopies.* on 1 of the 2 disks"):
            blobs.put(b"two", min_copies=2)
