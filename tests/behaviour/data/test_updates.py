"""`board.update` loses no concurrent update, and leaves an ordinary entry."""

import asyncio
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial

import msgspec
import pytest

from mesh import Agent, Context, Refused, TaskFailed
from mesh.local.requests.update_requests import TRIES_LIMIT, Update
from mesh.testing import LocalMesh
from protocols.blackboard.keys import VALUE_BYTES_LIMIT
from tests.support.local_mesh.token_mesh import TokenMesh

agent = Agent("librarian")
calls = []


def add_one(count):
    calls.append(count)
    return (count or 0) + 1


def refusal(request, *arguments):
    with pytest.raises(Refused) as caught:
        request(*arguments)
    return caught.value


@agent.skill(slots=30)
async def in_skill(ctx: Context) -> int:
    return await ctx.board.update("count", add_one)


@agent.skill
def in_thread(ctx: Context) -> int:
    return ctx.board_sync.update("count", add_one)


@agent.workflow(strict=True)
async def in_workflow(ctx: Context) -> int:
    return await ctx.board.update("count", add_one)


@agent.workflow(strict=True)
async def in_named_step(ctx: Context) -> int:
    return await ctx.options(name="tally").board.update("count", add_one)


@agent.workflow(strict=True)
async def in_step(ctx: Context) -> int:
    async def count() -> int:
        return await ctx.board.update("count", add_one)

    return await ctx.step(count)


@agent.workflow(strict=True)
async def with_child(ctx: Context) -> int:
    async def ask(count):
        return await ctx.call(successor, count=count or 0)

    return await ctx.board.update("count", ask)


@agent.skill
def successor(count: int) -> int:
    return count + 1


@agent.skill
async def slowly(ctx: Context) -> None:
    async def add_many(count):
        await asyncio.sleep(5)
        return (count or 0) + 1000

    await ctx.board.update("count", add_many)


def take_one(count):
    if not count:
        raise ValueError("sold out")
    return count - 1


@agent.workflow(strict=True)
async def buy(ctx: Context, name: str = "", undoes: bool = False) -> int:
    await ctx.board.update("count", add_one)
    try:
        return await (ctx.options(name=name) if name else ctx).board.update("stock", take_one)
    except ValueError:
        if undoes:
            await ctx.board.delete("count")
        raise


@dataclass
class Account:
    total: Decimal
    days: dict[int, date]


def add_price(total: Decimal | None, price: Decimal = Decimal("1.10")):
    return (total or 0) + price


@agent.workflow(strict=True)
async def pay(ctx: Context) -> Decimal:
    return await ctx.board.update("total", add_price)


@agent.on("findings/")
async def index(ctx: Context, key: str) -> None:
    await ctx.board.update("index/all", lambda known: [*(known or []), key])


@agent.on("index/")
async def count_index(ctx: Context, value: list[str]) -> None:
    await ctx.board.put("size", len(value))


@agent.on("cases/")
async def mark(ctx: Context, key: str) -> None:
    calls.append(key)
    await ctx.board.update(key, lambda case: case | {"seen": True})


@pytest.fixture
def mesh():
    calls.clear()
    with TokenMesh(agents=agent, peers=4, seed=1) as started:
        yield started


def test_every_path_updates_the_same_entry(mesh):
    rights = {"skills": "", "board_read": "default/", "board_write": "default/"}
    token = mesh.client.tokens.create("al", **rights).token
    clients = mesh.client, mesh.connect("peer-3"), mesh.connect("peer-2", token=token)
    counts = [client.board.update("count", add_one) for client in clients]
    for skill in in_skill, in_thread, in_workflow, in_named_step, in_step, with_child:
        counts.append(mesh.client.call(skill))
    assert counts == list(range(1, 10))
    assert calls[0] is None


def test_thirty_writers_all_get_through_and_call_their_functions_once(mesh):
    handles = [mesh.connect(mesh.peers[n % 4]).submit(in_skill) for n in range(30)]
    assert sorted(each.result() for each in handles) == list(range(1, 31))
    assert len(calls) == 30


def test_concurrent_reactions_lose_nothing_and_their_chain_covers_what_follows(mesh):
    findings = {f"findings/{n}": n for n in range(20)}
    assert mesh.client.board.post(findings).wait().is_complete
    entry = mesh.client.board.entry("index/all")
    assert (sorted(entry.value), entry.conflicts) == (sorted(findings), 0)
    assert mesh.client.board.get("size") == 20


def test_a_reaction_that_updates_its_own_entry_comes_to_rest(mesh):
    assert mesh.client.board.post({"cases/1": {"text": "a"}}).wait().is_complete
    mesh.run(30)
    assert mesh.client.board.get("cases/1") == {"text": "a", "seen": True}
    assert len(calls) <= 2


def test_a_slow_function_gets_through_beside_quick_ones(mesh):
    slow, quick = mesh.client.submit(slowly), 0
    other = mesh.connect("peer-3")
    while other.board.update("count", add_one) < 1000:
        quick += 1
        mesh.run(1)
    slow.result()
    assert other.board.get("count") == 1000 + quick + 1


def test_readers_and_watchers_see_only_the_entry(mesh):
    mesh.client.board.update("count", add_one)
    mesh.run(1)
    board = mesh.connect("peer-4").board
    assert [(it.key, it.type, it.value) for it in board.ls("default/")] == [
        ("default/count", "register", 1)
    ]
    changed = mesh.client.ask("board.changes", {"since": ""})["changes"]
    assert not [it["key"] for it in changed if "update" in it["key"] or "receipt" in it["key"]]
    assert board.sql("select key from strong").rows == []


def test_an_update_sees_plain_writes_and_a_later_put_wins(mesh):
    board = mesh.client.board
    board.update("count", add_one)
    board.put("count", 10)
    assert mesh.connect("peer-2").board.update("count", add_one) == 11
    mesh.run(1)
    board.delete("count")
    assert board.update("count", add_one) == 1
    board.put("count", 7)
    mesh.run(1)
    assert mesh.connect("peer-3").board.get("count") == 7


@pytest.mark.parametrize(
    ("interfere", "seen"),
    [
        (lambda board: board.put("count", 10), 10),
        (lambda board: board.delete("count"), None),
        (lambda board: board.update("count", lambda _: 1), 1),
        (lambda board: board.update("count", lambda _: 20), 20),
    ],
    ids=["put", "delete", "equal update", "update"],
)
def test_the_function_is_called_again_after_another_write(mesh, interfere, seen):
    def overtaken(count):
        if not calls:
            interfere(mesh.connect("peer-2").board)
            mesh.run(1)
        return add_one(count)

    mesh.client.board.put("count", 1)
    assert mesh.client.board.update("count", overtaken) == (seen or 0) + 1
    assert calls == [1, seen]


def test_an_update_that_is_always_too_late_gives_up(mesh):
    def overtaken(count):
        mesh.client.board.put("count", add_one(count))
        return -1

    assert refusal(mesh.client.board.update, "count", overtaken).kind == "Busy"
    assert mesh.client.board.get("count") == TRIES_LIMIT


def test_the_expiry_and_the_embedding_stay_unless_the_update_says_otherwise(mesh):
    board = mesh.client.board
    board.put("count", 1, ttl=100, embedding=[1, 0])
    expires = board.entry("count").expires

    def after(**options):
        mesh.run(5)
        board.update("count", add_one, **options)
        return (entry := board.entry("count")).expires, entry.embedding

    assert after() == (expires, [1, 0])
    later, embedding = after(ttl=200, embedding=[0, 1])
    assert (later > expires + 100, embedding) == (True, [0, 1])
    assert after(ttl=None, embedding=None) == (None, None)
    after(ttl=1)
    mesh.run(2)
    assert (board.update("count", add_one), board.entry("count").expires) == (1, None)


def test_the_largest_value_can_be_updated(mesh):
    text = "x" * (VALUE_BYTES_LIMIT - 3)
    mesh.client.board.update("text", lambda _: text, embedding=[1.0] * 4096)
    assert mesh.connect("peer-2").board.update("text", len) == len(text)


def test_a_refused_update_changes_nothing_and_holds_nobody_up(mesh):
    board = mesh.client.board
    board.put("count", 1)
    board.increment("counter")
    began = mesh.now
    with pytest.raises(ZeroDivisionError):
        board.update("count", lambda count: count / 0)
    with pytest.raises(TypeError, match="returned None: return the new value"):
        board.update("count", lambda _: None)
    with pytest.raises(TypeError, match="cannot await"):
        board.update("count", asyncio.sleep)
    with pytest.raises(ValueError, match="ttl"):
        board.update("count", add_one, ttl=0)
    assert refusal(board.update, "count", lambda _: "x" * 50_000).kind == "TooLarge"
    assert refusal(board.update, "counter", add_one).kind == "WrongType"
    assert refusal(board.update, "", add_one).kind == "BadKey"
    assert board.update("count", add_one) == 2
    assert mesh.now - began < 2, "no lease had to expire"


def test_the_function_gets_the_type_of_its_parameter(mesh):
    def book(account: "Account | None"):
        account = account or Account(Decimal("1.10"), {7: date(2020, 1, 1)})
        return Account(account.total * 2, {7: account.days[7] + timedelta(1)})

    board = mesh.client.board
    assert board.update("total", add_price) == Decimal("1.10")
    assert board.update("total", partial(add_price, price=Decimal(1))) == Decimal("2.10")
    assert mesh.client.call(pay) == Decimal("3.20")
    assert board.get("total") == Decimal("3.20")
    board.update("account", book)
    assert board.update("account", book) == Account(Decimal("4.40"), {7: date(2020, 1, 3)})


def test_a_result_that_would_lose_its_type_is_refused(mesh):
    board = mesh.client.board
    for value in Enum("State", "OPEN").OPEN, {"rates": {0.5: 1}}:
        with pytest.raises(TypeError, match="annotate the function's parameter"):
            board.update("total", lambda _, value=value: value)
    assert board.get("total") is None
    assert board.update("total", lambda _: {7: Decimal("1.10")}) == {7: Decimal("1.10")}


def test_what_does_not_fit_the_annotation_is_refused(mesh):
    def spoil(_: Decimal | None):
        return "much"

    def unknown(_: "Missing"):  # noqa: F821
        return 1

    board = mesh.client.board
    board.put("total", [1])
    with pytest.raises(msgspec.ValidationError, match="default/total is not a valid"):
        board.update("total", add_price)
    with pytest.raises(TypeError, match="could not take its own result"):
        board.update("other", spoil)
    with pytest.raises(TypeError, match="cannot be evaluated"):
        board.update("other", unknown)
    assert (board.get("total"), board.get("other")) == ([1], None)


@pytest.mark.parametrize("name", ["", "take"])
def test_a_redrive_reads_again_for_a_function_that_raised(mesh, name):
    run = mesh.client.submit(buy, name=name)
    with pytest.raises(TaskFailed, match="sold out"):
        run.result()
    mesh.client.board.put("stock", 5)
    assert not mesh.client.redrive(run.id)["refused"]
    assert mesh.client.handle(run.id).result() == 4
    assert (mesh.client.board.get("stock"), mesh.client.board.get("count")) == (4, 1)


def test_a_redrive_is_refused_if_the_handler_has_acted_on_the_functions_error(mesh):
    run = mesh.client.submit(buy, undoes=True)
    with pytest.raises(TaskFailed, match="sold out"):
        run.result()
    assert "went on to board.write" in mesh.client.redrive(run.id)["refused"][0]["reason"]


def test_an_update_obeys_its_keys_policy(mesh):
    board = mesh.client.board
    board.put("mesh/policies/words", {"schema": {"type": "string"}})
    board.put("mesh/policies/rates", {"roles": ["curator"]})
    board.put("mesh/policies/opinions", {"type": "multivalue"})
    refusals = [
        refusal(board.update, f"{it}/1", add_one).kind for it in ("words", "rates", "opinions")
    ]
    assert refusals == ["SchemaMismatch", "NotAllowed", "WrongType"]


def test_a_token_needs_the_rights_to_read_and_to_write(mesh):
    ticket = Update("a/1", None, None)
    begun = ticket.begin_asked().read(mesh.client.ask("board.begin-update", {"key": "a/1"}))
    commit, cancel = ticket.commit_asked(begun, 1), ticket.cancel_asked(begun)
    for grant in (
        {"board_read": "a/"},
        {"board_write": "a/"},
        {"board_read": "a/", "board_write": "b/"},
        {"board_read": "b/", "board_write": "a/"},
    ):
        client = mesh.connect(token=mesh.client.tokens.create("al", skills="", **grant).token)
        assert refusal(client.board.update, "a/1", add_one).kind == "Forbidden"
        for asked in commit, cancel:
            assert refusal(client.ask, asked.verb, asked.arguments).kind == "Forbidden"
    assert (calls, mesh.client.board.get("a/1")) == ([], None)


def test_without_a_quorum_a_client_is_refused_and_a_workflow_waits(mesh):
    mesh.client.board.put("count", 1)
    mesh.kill("peer-3")
    mesh.kill("peer-4")
    assert refusal(mesh.client.board.update, "count", add_one).kind == "NoQuorum"
    handle = mesh.client.submit(in_workflow)
    mesh.run(20)
    mesh.restart("peer-3")
    assert handle.result() == 2


def test_one_peer_is_enough_and_a_peer_need_not_be_an_elector():
    for options in {"peers": 1}, {"peers": 3, "electors": 1}:
        with LocalMesh(agents=agent, **options) as mesh:
            for count, peer in enumerate(mesh.peers, 1):
                assert mesh.connect(peer).board.update("count", add_one) == count
