"""An erasure removes the blobs that its runs have put, and names those that have to stay."""

import pytest

from mesh import Agent, BlobRef, Context, Refused
from mesh.runtime.local_server.data import blobs
from mesh.runtime.local_server.tasks import copies, run_blobs
from mesh.testing import LocalMesh
from protocols.blobs import erasure

agent = Agent("clinic")
files = agent.actor("files", key="patient")
PUT: dict[str, BlobRef] = {}


async def put(ctx, text):
    PUT[text] = await ctx.blobs.put(text.encode())
    return PUT[text]


@agent.skill
async def plain(ctx: Context, text: str) -> None:
    await put(ctx, text)


@agent.skill
def blocking(ctx: Context, text: str) -> None:
    PUT[text] = ctx.blobs_sync.put(text.encode())


@agent.skill
async def patch(ctx: Context, text: str) -> dict:
    return {"base": "b", "patch": await put(ctx, text)}


@agent.skill
def read(letter: BlobRef) -> None:
    pass


@files.handler
async def file(ctx: Context, patient: str, text: str) -> None:
    await put(ctx, text)


@agent.on("letters/")
async def react(ctx: Context, value: str) -> None:
    await put(ctx, value)


@agent.subscribe("letters", name="reader")
async def deliver(ctx: Context, text: str = "", letter: BlobRef | None = None) -> None:
    if text:
        await put(ctx, text)


@agent.workflow
async def intake(ctx: Context, way: str, text: str) -> None:
    match way:
        case "step":
            await put(ctx, text)
        case "plain" | "blocking":
            await ctx.call(way, text=text)
        case "reaction":
            await ctx.board.put("letters/1", text)
        case "subscriber":
            await ctx.publish("letters", {"text": text})
        case "actor":
            await ctx.call(file, patient="ada", text=text)
        case "entry":
            await ctx.board.put("shelf/1", await put(ctx, text))
        case "passed on":
            await ctx.publish("letters", {"letter": await put(ctx, text)})
        case "many":
            for number in range(5):
                await put(ctx, f"{text} {number}")


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(agents=agent, peers=3) as started:
        yield started


def ran(mesh, way, text):
    run = mesh.client.submit(intake, way=way, text=text)
    mesh.run(3)
    return run.id


def keepers(mesh, text, peers=None):
    listed = {peer: mesh.connect(peer).blobs.ls().blobs for peer in peers or mesh.peers}
    return [peer for peer, rows in listed.items() if PUT[text].blob in [it.blob for it in rows]]


def fates(told):
    return told["blobs"], told["remains"].get("blobs", [])


@pytest.mark.parametrize("way", ["step", "plain", "blocking", "reaction", "subscriber"])
def test_a_blob_goes_from_all_peers_with_the_run_that_has_put_it(mesh, way):
    run = ran(mesh, way, way)
    for peer in mesh.peers:
        assert mesh.connect(peer).blobs.get(PUT[way]) == way.encode()
    assert fates(mesh.client.erase(run, chain=True, dry_run=True)) == ([PUT[way].blob], [])
    assert len(keepers(mesh, way)) == 3
    assert fates(mesh.client.erase(run, chain=True)) == ([PUT[way].blob], [])
    assert keepers(mesh, way) == []


@pytest.mark.parametrize("way", ["entry", "actor", "passed on"])
def test_a_blob_stays_for_what_outlasts_the_erasure_and_may_need_it(mesh, way):
    told = mesh.client.erase(ran(mesh, way, way), chain=way == "actor")
    assert fates(told) == ([], [PUT[way].blob])
    assert len(keepers(mesh, way)) >= 2


def test_a_blob_that_two_runs_have_put_goes_with_the_second(mesh):
    first, second = ran(mesh, "step", "twice"), ran(mesh, "plain", "twice")
    assert fates(mesh.client.erase(first)) == ([], [PUT["twice"].blob])
    assert len(keepers(mesh, "twice")) >= 2
    assert fates(mesh.client.erase(second)) == ([PUT["twice"].blob], [])
    assert keepers(mesh, "twice") == []


@pytest.mark.parametrize("skill", ["read", "plain", "patch"])
def test_what_a_client_has_put_is_named_and_kept(mesh, skill):
    text = f"a client's {skill}"
    letter = mesh.client.blobs.put(text.encode())
    run = mesh.client.submit(skill, **({"letter": letter} if skill == "read" else {"text": text}))
    run.result()
    told = mesh.client.erase(run.id)
    named = told["remains"]["patches" if skill == "patch" else "blobs"]
    assert (told["blobs"], named) == ([], [letter.blob])
    assert mesh.client.blobs.get(letter) == text.encode()


def test_a_blob_with_too_many_putters_stays(mesh, monkeypatch):
    monkeypatch.setattr(blobs, "TASK_HOLDS_LIMIT", 0)
    assert fates(mesh.client.erase(ran(mesh, "step", "common"))) == ([], [PUT["common"].blob])


def test_no_blob_is_left_out_however_many_pages_there_are(mesh, monkeypatch):
    for module in (erasure, copies):
        monkeypatch.setattr(module, "UPLOADS_LIMIT", 2)
    monkeypatch.setattr(erasure, "INQUIRIES_LIMIT", 1)
    monkeypatch.setattr(run_blobs, "RESULTS_AT_ONCE", 1)
    texts = [f"page {number}" for number in range(5)]
    told = mesh.client.erase(ran(mesh, "many", "page"))
    assert fates(told) == (sorted(PUT[text].blob for text in texts), [])
    assert not any(keepers(mesh, text) for text in texts)


def test_the_peer_of_the_put_is_named_if_it_is_down_and_removes_the_blob_when_it_returns():
    with LocalMesh(agents=agent, peers=3) as mesh:
        run = mesh.client.options(to="peer-3").submit(plain, text="away")
        run.result()
        mesh.kill("peer-3")
        mesh.run(20)
        told = mesh.client.erase(run.id)
        assert (told["blobs"], told["remains"]["blobs_at"]) == ([PUT["away"].blob], ["peer-3"])
        mesh.restart("peer-3")
        mesh.run(30)
        assert keepers(mesh, "away") == []
        with pytest.raises(Refused, match="NoHolder"):
            mesh.client.blobs.get(PUT["away"])
