"""A partner's real worker, whose token grants a little of everything."""

import pytest

from mesh.local.errors import TaskFailed
from mesh.local.exit_statuses import NEEDS_REPAIR
from tests.support.processes.fleet import first_line, invite, started
from tests.support.processes.rig import PATIENCE_S, finish, local_mesh, until

HOUSE = """
from mesh import Agent, Context
agent = Agent("house")
support = agent.actor("support", key="customer")

@support.handler
async def chat(ctx: Context, customer: str) -> str:
    return customer

@agent.skill
def whoami(ctx: Context) -> str:
    return ctx.principal

@agent.skill
def refund() -> None: ...

@agent.skill
async def spend(ctx: Context) -> None:
    await ctx.spend(usd=1)

@agent.on("costly/")
async def spend_on_entry(ctx: Context) -> None:
    await ctx.spend(usd=1)

@agent.subscribe("costly", name="spending")
async def spend_on_event(ctx: Context) -> None:
    await ctx.spend(usd=1)

@agent.skill
async def spend_later(ctx: Context) -> None:
    await ctx.board.put("costly/later", 1)

@agent.on("inbox/", parts=["opinion"], within="1h")
async def join(ctx: Context, key: str, parts: dict) -> None:
    await ctx.board.put("joined/" + key, parts["opinion"])

@support.handler
async def spend_turn(ctx: Context, customer: str) -> None:
    await ctx.spend(usd=1)
"""
PARTNER = """
from dataclasses import dataclass
from typing import Annotated
from mesh import Agent, Bid, BlobRef, Context, Sensitive
from mesh.local.errors import Refused
agent = Agent("partner")

@agent.skill
async def partner_tries(ctx: Context, name: str, chain: str) -> dict[str, str]:
    tries = {
        "call": lambda: ctx.call("refund"),
        "actor": lambda: ctx.call("chat", customer="ada"),
        "vote": lambda: ctx.decide("refund"),
        "read": lambda: ctx.board.get("hr/1"),
        "search": lambda: ctx.board.search(text="salary", prefix="hr/"),
        "delete": lambda: ctx.board.delete("docs/1"),
        "chain": lambda: ctx.board.chain(chain).cancel(),
        "sql": lambda: ctx.board.sql("select data from events"),
        "strong": lambda: ctx.board.strong.compare_and_set("out/1", None, 5),
        "publish": lambda: ctx.publish("orders", {}),
        "blob": lambda: ctx.blobs.get(name),
        "reference": lambda: ctx.board.put("out/blob", {"blob": name, "size": 1}),
    }
    said = {}
    for what, action in tries.items():
        try:
            said[what] = f"done: {await action()!r}"
        except Refused as refused:
            said[what] = str(refused)
    return said

@agent.workflow
async def partner_works(ctx: Context, file: BlobRef) -> list:
    await ctx.board.put("out/1", await ctx.board.get("docs/1"))
    await ctx.board.increment("out/count")
    await ctx.publish("done", {"n": 1})
    child = await ctx.submit("partner_listens")
    await ctx.send(child.id, "go", "heard")
    return [
        await ctx.call("whoami"),
        await ctx.call("chat", customer="bob"),
        (await ctx.decide("partner_opinion")).outcome,
        [each.key for each in await ctx.board.search(text="salary")],
        await child.result(),
        (await (await ctx.board.post({"inbox/2": {}})).wait()).state,
        await ctx.blobs.put(await ctx.blobs.get(file) + b"!"),
    ]

@agent.workflow
async def partner_listens(ctx: Context) -> str:
    return await ctx.receive("go")

@agent.skill
def partner_opinion() -> str:
    return "yes"

@agent.skill(retries=0)
def partner_points(name: str) -> dict:
    return {"blob": name, "size": 1}

@agent.on("inbox/")
async def partner_reacts(ctx: Context, key: str, value: dict) -> None:
    if "seen" not in value:
        await ctx.board.put(key, value | {"seen": True})

@dataclass
class Upload:
    stage: str

@agent.skill(retries=0)
async def partner_saves(ctx: Context, key: str, upload: dict) -> None:
    try:
        await ctx.board.put(key, upload | {"stage": "permanent"})
    except Refused:
        await ctx.board.put(key, upload | {"stage": "saved"}, keep_ttl=True)

@agent.on("inbox/", where={"stage": "new"})
async def partner_delegates(ctx: Context, key: str, value: Upload) -> None:
    await ctx.call("partner_saves", key=key, upload=value)
    await ctx.board.put("out/saved", True)

@agent.on("inbox/", where={"seen": True})
async def partner_contributes(ctx: Context) -> None:
    await ctx.contribute("opinion", "fine")

@agent.skill
def partner_pays(card: Annotated[str, Sensitive]) -> None: ...

@agent.quote(partner_pays)
def price(card: str) -> Bid:
    return Bid(cost=1)
"""


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder = tmp_path_factory.mktemp("agents")
    (folder / "house.py").write_text(HOUSE)
    (folder / "partner.py").write_text(PARTNER)
    return folder


@pytest.fixture(scope="module")
def mesh(tmp_path_factory, files):
    with local_mesh(tmp_path_factory.mktemp("partner"), 1, [str(files / "house.py")]) as mesh:
        yield mesh


@pytest.fixture(scope="module")
def house(mesh, files):
    with mesh.client() as client:
        client.board.put("hr/1", "a private salary")
        client.board.put("docs/1", "a public salary")
        made = client.tokens.invite_workers(
            "partner", skills="partner_*", calls=["whoami", "chat", "partner_*"], topics="done",
            actors="support:bob", board_read=["docs/", "inbox/"], board_write=["out/", "inbox/"],
            parts="opinion",
        )  # fmt: skip
        with started(made.token, agents=str(files / "partner.py")) as worker:
            first_line(worker)
            yield client


def test_what_is_not_granted_is_refused_with_the_missing_grant(house):
    blob, chain = house.blobs.put(b"private"), house.board.post({"hr/2": 1})
    said = house.call("partner_tries", name=blob.blob, chain=chain.id)
    needed = {
        "call": "--calls refund", "actor": "--actors", "vote": "--calls refund",
        "read": "--board-read", "search": "--board-read", "delete": "--board-write",
        "sql": "no grant", "strong": "no grant", "publish": "--topics orders",
        "blob": "there is no blob", "reference": "there is no blob", "chain": "its own posts",
    }  # fmt: skip
    assert {name: text for name, text in said.items() if needed[name] not in text} == {}


def test_what_is_granted_works(house):
    run = house.options(principal="ada").submit("partner_works", file=house.blobs.put(b"given"))
    *results, made = run.result(PATIENCE_S)
    assert results == ["ada", "bob", "yes", ["docs/1"], "heard", "done"]
    assert house.blobs.get(made) == b"given!"
    assert [house.board.get(f"out/{it}") for it in ("1", "count")] == ["a public salary", 1]
    house.board.put("inbox/1", {})
    until(lambda: house.board.get("inbox/1") == {"seen": True}, "the write-back")
    until(lambda: house.board.get("joined/inbox/1") == "fine", "the join of its part")


def test_a_childs_write_back_changes_only_what_it_has_seen_or_states(house):
    upload = {"stage": "new", "seen": False}
    house.board.put("inbox/2", upload, ttl=5000, embedding=[1, 0])
    until(lambda: house.board.get("out/saved"), "the write-backs")
    entry = house.board.entry("inbox/2")
    assert (entry.value, entry.embedding) == (upload | {"stage": "saved"}, [1, 0])
    assert entry.expires is not None


def test_a_result_cannot_refer_to_anothers_blob(house):
    with pytest.raises(TaskFailed, match="there is no blob"):
        house.call("partner_points", name=house.blobs.put(b"private").blob)


def test_a_quote_gets_no_sensitive_input(house):
    run = house.submit("partner_pays", card="4111")
    until(lambda: "no sensitive input" in str(house.why(run.id)), "the refused quote")
    run.cancel()


def test_the_command_line_makes_such_a_token(mesh, house, files):
    token = invite(mesh, "--name", "other", "--skills", "partner_*", "--board-read", "docs/")
    with started(token, agents=str(files / "partner.py")) as worker:
        ran = finish(worker)
    assert (ran.status, "--board-read inbox/" in ran.err) == (NEEDS_REPAIR, True)
    (row,) = house.tokens.list("other")
    assert (row["restricted"], row["skills"], row["board_read"]) == (True, [], ["docs/"])


SPENDER = """
from mesh import Agent, Context
agent = Agent("spender")

@agent.skill(retries=0)
async def spender(ctx: Context, way: str) -> None:
    await {
        "call": lambda: ctx.call("spend"),
        "actor": lambda: ctx.call("spend_turn", customer="bob"),
        "vote": lambda: ctx.decide("spend"),
        "write": lambda: ctx.board.put("costly/1", 1),
        "post": lambda: ctx.board.post({"costly/2": 1}),
        "event": lambda: ctx.publish("costly", {}),
        "child's write": lambda: ctx.call("spend_later"),
    }[way]()
"""


WAYS = ["call", "actor", "vote", "write", "post", "event", "child's write"]


def test_a_callers_budget_covers_the_work_that_a_restricted_worker_causes(house, tmp_path):
    (tmp_path / "spender.py").write_text(SPENDER)
    made = house.tokens.invite_workers(
        "unlimited", skills="spender", calls="spend*", actors="support:bob", topics="costly",
        board_write="costly/",
    )  # fmt: skip
    with started(made.token, agents=str(tmp_path / "spender.py")) as worker:
        first_line(worker)
        for way in WAYS:
            run = house.options(budget={"usd": 5}).submit("spender", way=way)
            until(lambda run=run: house.task(run.id)["spent"]["usd"] == 1, f"the {way}")
            run.result(PATIENCE_S)


def test_a_restricted_workers_budget_covers_the_work_that_it_causes(house, tmp_path):
    (tmp_path / "spender.py").write_text(SPENDER)
    made = house.tokens.invite_workers(
        "spender", skills="spender", calls="spend*", actors="support:bob", topics="costly",
        board_write="costly/", budget={"usd": len(WAYS)},
    )  # fmt: skip
    with started(made.token, agents=str(tmp_path / "spender.py")) as worker:
        first_line(worker)
        for usd, way in enumerate(WAYS, 1):
            house.call("spender", way=way)
            until(lambda usd=usd: house.budget("spender")["spent"]["usd"] == usd, f"the {way}")
        with pytest.raises(TaskFailed, match="budget"):
            house.call("spender", way="call")
