"""Erasing the runs that another has caused, those of an owner, and those of a posted chain."""

from functools import partial

import pytest

from mesh import Agent, Context, Refused
from mesh.runtime.local_server.tasks import erasure, related_runs
from mesh.testing import LocalMesh

agent = Agent("desk")
notes = agent.actor("notes", key="customer")


@notes.handler
async def remember(ctx: Context, customer: str, text: str) -> None:
    pass


@agent.workflow
async def intake(ctx: Context, way: str, text: str) -> None:
    if way == "write":
        await ctx.board.put(f"tickets/{text}", {"text": text})
    elif way == "child":
        await ctx.call("write_ticket", text=text)
    elif way == "post":
        await ctx.board.post({f"tickets/{text}": {"text": text}})
    elif way == "event":
        await ctx.publish("triaged", {"text": text})
    else:
        await ctx.call("remember", customer="c", text=text)


@agent.skill
async def write_ticket(ctx: Context, text: str) -> None:
    await ctx.board.put(f"tickets/{text}", {"text": text})


@agent.on("tickets/")
async def triage(ctx: Context, value: dict) -> None:
    await ctx.publish("triaged", value)


@agent.subscribe("triaged", name="mail")
async def mail(ctx: Context, text: str) -> None:
    if text == "slow":
        await ctx.sleep(3600)


@agent.on("batches/")
async def unpack(ctx: Context, value: str) -> None:
    await ctx.call(write_ticket, text=value)


@agent.on("audit/", principal="house")
async def audit(value: dict) -> None:
    pass


@pytest.fixture
def mesh():
    with LocalMesh(agents=[agent], peers=1) as started:
        yield started


def holding(mesh, text):
    return {row["skill"].partition("@")[0]: row["task"] for row in mesh.client.tasks(text=text)}


def ran(mesh, text, way="write", seconds=5):
    run = mesh.client.submit("intake", way=way, text=text)
    mesh.run(seconds)
    return run.id


@pytest.mark.parametrize("way", ["write", "child", "post", "event", "turn"])
def test_the_runs_that_a_run_has_caused_are_named_or_erased(mesh, way):
    client, run = mesh.client, ran(mesh, "quokka", way)
    ran(mesh, "wombat", way)
    others = holding(mesh, "wombat")
    roots = {row["task"] for row in client.tasks(text="quokka") if not row["parent"]}
    named = client.erase(run, dry_run=True)
    assert (set(named["caused"]), named["unsearched"]) == (roots - {run}, None)
    assert named["caused"]
    with pytest.raises(Refused, match=r"Undecided: .* chain=True .* chain=False"):
        client.erase(run)
    told = client.erase(run, chain=True)
    assert (set(told["runs"]), told["caused"], told["kept"]) == (roots, [], [])
    assert (holding(mesh, "quokka"), holding(mesh, "wombat")) == ({}, others)


def test_an_owners_erasure_has_to_be_told_about_the_runs_that_others_pay_for(mesh):
    mesh.client.options(principal="ada").submit("intake", way="event", text="quokka").result()
    mesh.run(5)
    with pytest.raises(Refused, match="Undecided"):
        mesh.client.erase(owner="ada")
    assert set(holding(mesh, "quokka")) == {"intake", "mail"}
    assert mesh.client.erase(owner="ada", chain=False)["caused"] == [
        holding(mesh, "quokka")["mail"]
    ]


def test_caused_runs_are_found_on_disk_and_across_several_pages(monkeypatch):
    monkeypatch.setattr(related_runs, "PAGE", 1)
    with LocalMesh(agents=[agent], peers=3) as mesh:
        run = ran(mesh, "quokka", seconds=900)
        assert len(mesh.client.erase(run, chain=True)["runs"]) == 3


def test_only_what_follows_a_hop_goes_with_it(mesh):
    ran(mesh, "quokka")
    mesh.client.erase(holding(mesh, "quokka")["triage"], chain=True)
    assert set(holding(mesh, "quokka")) == {"intake"}


def test_a_later_write_of_the_same_key_is_no_consequence(mesh):
    run = ran(mesh, "quokka")
    mesh.client.board.put("tickets/quokka", {"text": "wombat"})
    mesh.run(5)
    mesh.client.erase(run, chain=True)
    assert set(holding(mesh, "wombat")) == {"triage", "mail"}


def test_nothing_is_erased_while_a_caused_run_is_open(mesh):
    run = ran(mesh, "slow")
    before = holding(mesh, "slow")
    with pytest.raises(Refused, match=f"NotEnded: the run {before['mail']}"):
        mesh.client.erase(run, chain=True)
    assert holding(mesh, "slow") == before


def test_a_list_that_is_cut_says_so(mesh, monkeypatch):
    monkeypatch.setattr(erasure, "NAMED_LIMIT", 1)
    told = mesh.client.erase(ran(mesh, "quokka"), chain=False)
    assert (len(told["caused"]), told["unsearched"]) == (1, "only the first 1 are named")
    mesh.client.erase(*told["caused"], chain=True)
    assert holding(mesh, "quokka") == {}


@pytest.mark.parametrize("seconds", [5, 900])
def test_an_owners_runs_include_those_that_its_token_has_caused(mesh, seconds):
    made = mesh.client.tokens.create("ada", board_write=["tickets/", "audit/"], skills="*")
    ada = mesh.connect(token=made.token)
    ada.board.put("tickets/1", {"text": "quokka"})
    ada.call("intake", way="write", text="quokka")
    ada.board.put("audit/1", {"text": "kept by the house"})
    ran(mesh, "wombat", seconds=seconds)
    assert len(mesh.client.erase(owner="ada")["runs"]) == 5
    assert [len(holding(mesh, text)) for text in ("quokka", "wombat", "kept by")] == [0, 3, 1]
    assert mesh.client.erase(owner="ada")["tasks"] == 0


def test_a_posted_chain_is_erased_with_its_report_once_it_is_at_rest(mesh):
    chain = mesh.client.board.post({"tickets/1": {"text": "slow"}})
    mesh.run(5)
    with pytest.raises(Refused, match="NotEnded"):
        chain.erase()
    chain.wait()
    assert len(chain.erase()["runs"]) == 2
    assert holding(mesh, "slow") == {}
    with pytest.raises(Refused, match="UnknownChain"):
        chain.wait(0)


def test_the_answer_to_a_tokens_erasure_has_an_empty_list_of_blobs(mesh):
    token = mesh.client.tokens.create("ada", board_write=["notes/"], skills="").token
    chain = mesh.connect(token=token).board.post({"notes/1": "quokka"})
    chain.wait()
    assert chain.erase()["blobs"] == []


@pytest.mark.parametrize("with_token", [False, True])
def test_a_chain_that_may_have_caused_other_runs_needs_a_choice(mesh, with_token, monkeypatch):
    token = mesh.client.tokens.create("ada", board_write=["batches/"], skills="").token
    poster = mesh.connect(token=token) if with_token else mesh.client
    chain = poster.board.post({"batches/1": "quokka"})
    chain.wait()
    monkeypatch.setattr(related_runs, "LISTED_EVERYWHERE_LIMIT", 1)
    with pytest.raises(Refused, match=r"Undecided: .* with_caused=True"):
        chain.erase()
    with pytest.raises(Refused, match="Forbidden" if with_token else "TooLarge"):
        chain.erase(with_caused=True)
    assert ("blobs_of" in chain.erase(with_caused=False)["remains"]) != with_token
    assert holding(mesh, "quokka") == {}


def test_exactly_one_selection_is_needed(mesh):
    with pytest.raises(TypeError, match="either"):
        mesh.client.erase()
    with pytest.raises(Refused, match="exactly one"):
        mesh.client.ask("erase", {"task": "a", "owner": "b"})
    with pytest.raises(Refused, match="InvalidInput"):
        mesh.client.erase(owner="")


court = Agent("court")


@court.skill
def judge(text: str) -> str:
    return text


@court.workflow
async def moderate(ctx: Context, text: str) -> None:
    await ctx.decide(judge, {"text": text})
    await ctx.publish("judged", {"text": text})
    await ctx.board.put("verdicts/last", text)


@court.on("cases/")
async def case(ctx: Context, value: str) -> None:
    await ctx.call(moderate, text=value)


def in_ballots(mesh, text):
    shown = [mesh.connect(peer).ask("certificates", {}) for peer in mesh.peers]
    return sum(text.encode() in each["certificate"] for some in shown for each in some)


@pytest.mark.parametrize("by", ["owner", "principal", "run", "chain"])
def test_an_erasure_follows_into_voters_ballots_and_events(by):
    with LocalMesh(agents=court, peers=4) as mesh:
        client = mesh.client
        token = client.tokens.create("ada", skills="*").token
        ada = mesh.connect(token=token) if by == "owner" else client.options(principal="ada")
        if by == "chain":
            erase = client.board.post({"cases/1": "quokka"}).erase
        else:
            run = ada.submit("moderate", text="quokka").id
            how = {"task": run, "chain": True} if by == "run" else {"owner": "ada"}
            erase = partial(client.erase, **how)
        client.call("moderate", text="wombat")
        mesh.run(5)
        assert in_ballots(mesh, "quokka") == 4
        (before,) = client.topics()
        remains = erase()["remains"]
        assert remains["topics"] == remains["ballots_at"] == []
        assert "verdicts/last" in remains["entries"]
        mesh.kill("peer-2")
        mesh.restart("peer-2")
        mesh.run(15)
        assert holding(mesh, "quokka") == {}
        assert client.topics()[0]["bytes"] < before["bytes"]
        assert (in_ballots(mesh, "quokka"), in_ballots(mesh, "wombat")) == (0, 4)


def test_an_event_that_has_yet_to_be_handled_stays_and_is_named(mesh):
    mesh.client.pause(topic="triaged", subscription="mail")
    told = mesh.client.erase(ran(mesh, "quokka", "event"), chain=True)
    assert told["remains"]["topics"] == ["triaged"]


def test_many_runs_share_their_listings(mesh, monkeypatch):
    listings, ask = [], erasure.ErasureService._list  # noqa: SLF001
    monkeypatch.setattr(erasure.ErasureService, "_list", lambda *it: listings.append(1) or ask(*it))
    for number in range(50):
        mesh.client.options(principal="ada").submit("intake", way="write", text=f"t{number}")
    mesh.run(10)
    assert len(mesh.client.erase(owner="ada", chain=True)["runs"]) == 150
    assert len(listings) <= 10
