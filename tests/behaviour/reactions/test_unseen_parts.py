"""A write changes only what its writer has seen or states, whoever makes it below a reaction."""

import asyncio
import re
from dataclasses import asdict, dataclass, is_dataclass, replace

import pytest

from mesh import Agent, Context, Edits, Refused
from mesh.agent.context import shared
from mesh.definitions.limits import SEEN_PARTS_LIMIT
from mesh.testing import LocalMesh
from tests.support.local_mesh.watchers import settled
from tests.support.tasks.earlier_runs import runs_begin_in

NEW, DONE = {"state": "new"}, {"state": "done"}
LINES = [{"item": "tea", "gift": True}, {"item": "jam", "gift": False}]
ORDER = NEW | {"lines": LINES, "address": "here"}
PATHS = ("skill", "workflow", "step", "child", "typed child", "grandchild", "actor", "voter")
KINDS = ("put", "put_many", "edits", "view", "post")
SPELLINGS = {"keep": {"keep_ttl": True}, "change": {"ttl": 9000}, "remove": {"ttl": None}}
CASES = {
    "edited": ("put", "post", "delete"),
    "deleted": ("put",),
    "lasting": ("put", "view", "post", "delete"),
    "unstated": KINDS,
    "keep": ("put_many", "view", "post"),
    "change": ("edits",),
    "remove": ("put",),
}
WAIT_S = 5


@dataclass
class Line:
    item: str


@dataclass
class Order:
    state: str
    lines: list[Line]


def write(board, key, order):
    """Make the write that a key names, as in ``child/post/keep``, on a board of either kind."""
    _, kind, case = key.split("/")
    options = SPELLINGS.get(case, {})
    done = replace(order, **DONE) if is_dataclass(order) else order | DONE
    match kind:
        case "put":
            return board.put(key, done, **options)
        case "put_many":
            return board.put_many({key: done}, **options)
        case "edits":
            return board.write(Edits().put(key, done, **options))
        case "view":
            typed = (
                done if is_dataclass(done) else Order("done", [Line(**it) for it in done["lines"]])
            )
            return board.prefix(key.rpartition("/")[0], Order).put(case, typed, **options)
        case "delete":
            return board.delete(key)
    return board.post(Edits().put(key, done, **options) if options else {key: done})


def desk(refusals):
    """Return an agent with a reaction for each path, none of which sees all of an order."""
    agent = Agent("desk")

    async def save(ctx, key, order):
        try:
            await write(ctx.board, key, order)
        except Refused as refused:
            refusals[key] = refused.message

    @agent.skill(slots=64)
    async def child(ctx: Context, key: str, order: dict) -> str:
        await save(ctx, key, order)
        return "saved"

    @agent.skill(slots=64)
    async def typed_child(ctx: Context, key: str, order: Order) -> None:
        await save(ctx, key, order)

    @agent.workflow
    async def relay(ctx: Context, key: str, order: Order) -> None:
        await ctx.call("child", key=key, order=order)

    @agent.actor("clerk", key="key").handler
    async def clerk(ctx: Context, key: str, order: dict) -> None:
        await save(ctx, key, order)

    @agent.on("skill/", where=NEW, slots=64)
    def plain(ctx: Context, key: str, value: Order) -> None:
        ctx.call_sync("wait")
        try:
            write(ctx.board_sync, key, value)
        except Refused as refused:
            refusals[key] = refused.message

    @agent.skill(slots=64)
    async def wait(ctx: Context) -> None:
        await ctx.sleep(WAIT_S)

    async def go(ctx, path, key, value):
        async def step() -> None:
            await save(ctx, key, value)

        await ctx.sleep(WAIT_S)
        match path:
            case "workflow":
                await save(ctx, key, value)
            case "step":
                await ctx.step(step)
            case "voter":
                await ctx.decide("child", {"key": key, "order": value}, options=["saved", "not"])
            case _:
                names = {"typed child": "typed_child", "grandchild": "relay", "actor": "clerk"}
                await ctx.call(names.get(path, path), key=key, order=value)

    for path in PATHS[1:]:
        # A grandchild's fields are hidden by the type of the task between them.
        kind = dict if path == "grandchild" else Order

        @agent.on(f"{prefix_of(path)}/", where=NEW, name=f"on_{prefix_of(path)}")
        async def react(ctx: Context, key: str, value: kind) -> None:
            await go(ctx, key.partition("/")[0].replace("_", " "), key, value)

    return agent


def prefix_of(path):
    return path.replace(" ", "_")


@pytest.fixture(scope="module")
def table():
    """Play every cell on one mesh. Return the entries before and after, and the refusals."""
    refusals, writes = {}, [f"{kind}/{case}" for case, kinds in CASES.items() for kind in kinds]
    keys = [f"{prefix_of(path)}/{each}" for path in PATHS for each in writes]
    agent = desk(refusals)
    with LocalMesh(peers=1, agents=agent) as mesh:
        board = mesh.client.board
        for key in keys:
            board.put(key, ORDER, embedding=[1, 0], ttl=None if "lasting" in key else 5000)
        before = {key: board.entry(key) for key in keys}
        mesh.run(WAIT_S - 2)
        for key in keys:
            if key.endswith("edited"):
                board.put(key, {"state": "withdrawn"}, embedding=None)
            elif key.endswith("deleted"):
                board.delete(key)
        mesh.run(60)
        assert {task["state"] for task in mesh.client.tasks(limit=2000)} == {"done"}
        return before, {key: board.entry(key) for key in keys}, refusals


def cells(table, path, case):
    before, after, refusals = table
    keys = [key for key in before if key.startswith(f"{prefix_of(path)}/") and key.endswith(case)]
    assert keys
    return [(key, before[key], after[key], refusals.get(key)) for key in keys]


@pytest.mark.parametrize("path", PATHS)
def test_the_embedding_and_undeclared_fields_stay(table, path):
    for key, _, entry, refusal in cells(table, path, "lasting"):
        found = entry and (entry.value, entry.embedding, entry.expires)
        assert (found, refusal) == (
            None if "/delete/" in key else (ORDER | DONE, [1, 0], None),
            None,
        ), key


@pytest.mark.parametrize("path", PATHS)
def test_a_write_back_yields_to_an_edit_and_revives_nothing(table, path):
    for case, wanted in ("edited", {"state": "withdrawn"}), ("deleted", None):
        for key, _, entry, refusal in cells(table, path, case):
            assert (entry and entry.value, refusal) == (wanted, None), key


@pytest.mark.parametrize("path", PATHS)
def test_a_write_back_is_refused_until_it_says_what_becomes_of_the_expiry(table, path):
    for key, before, after, refusal in cells(table, path, "unstated"):
        assert after == before, key
        assert all(each in refusal for each in ("`keep_ttl=True`", "`ttl=`", "`ttl=None`")), key
    for case in SPELLINGS:
        for key, before, after, refusal in cells(table, path, case):
            assert (after.value, after.embedding, refusal) == (ORDER | DONE, [1, 0], None), key
            later = after.expires and round((after.expires - before.expires) / 1000)
            assert later == {"keep": 0, "change": 4, "remove": None}[case], key
            assert case != "keep" or after.expires == before.expires, key


@pytest.mark.parametrize("case", SPELLINGS)
def test_a_run_that_was_refused_goes_on_with_each_spelling(case):
    agent, options, effects = Agent("checker"), {}, []

    def scan() -> None:
        effects.append("scanned")

    @agent.on("uploads/", where=NEW)
    async def check(ctx: Context, key: str, value: dict) -> None:
        await ctx.step(scan)
        await ctx.board.put(key, value | DONE, **options)

    with LocalMesh(peers=1, agents=agent, dead_letters=["check"]) as mesh:
        mesh.client.board.put("uploads/1", NEW, ttl=5000)
        assert settled(mesh)["failed"] == 1
        (run,) = mesh.client.tasks(skill="check")
        assert "keep_ttl=True" in str(mesh.client.task(run["task"])["error"])
        options |= SPELLINGS[case]
        mesh.client.redrive(run["task"])
        assert settled(mesh)["failed"] == 0
        entry = mesh.client.board.entry("uploads/1")
    assert (entry.value, entry.expires is None, effects) == (DONE, case == "remove", ["scanned"])


def test_a_run_of_mesh_version_14_and_all_below_it_keep_their_rules():
    refusals, paths = {}, ("workflow", "child", "actor")
    keys = [f"{path}/put/unstated" for path in paths]
    with runs_begin_in(14), LocalMesh(peers=1, agents=desk(refusals)) as mesh:
        board = mesh.client.board
        for key in [*keys, "actor/put/deleted"]:
            board.put(key, ORDER, ttl=5000)
        mesh.run(1)
        board.delete("actor/put/deleted")
        mesh.run(20)
        found = [(board.get(key)["state"], board.entry(key).expires) for key in keys]
        assert (found, refusals) == ([("done", None)] * 3, {})
        assert board.get("actor/put/deleted")["state"] == "done"
    told = []
    with runs_begin_in(14), LocalMesh(agents=specialists("in turn", told)) as mesh:
        mesh.client.board.put("jobs/1", NEW)
        settled(mesh)
        assert (mesh.client.board.get("jobs/1"), told) == (DONE | {"y": 1}, [])


def specialists(way, told):
    """Return agents for three peers. A reaction has two children, each of which adds a field."""
    boss, agents = Agent("boss"), {"peer-2": Agent("x"), "peer-3": Agent("y")}

    for agent in agents.values():

        @agent.skill(name=agent.name)
        async def add(ctx: Context, key: str, value: dict) -> None:
            while (await ctx.board.put(key, value | DONE | {ctx.skill: 1})).yielded:
                told.append(ctx.skill)
                if way != "reading again":
                    return
                value = await ctx.board.get(key)

    @boss.on("jobs/", where=NEW)
    async def fan_out(ctx: Context, key: str, value: dict) -> None:
        if way in ("side by side", "reading again"):
            await asyncio.gather(*[ctx.call(name, key=key, value=value) for name in "xy"])
            return
        for name in "xy":
            await ctx.call(name, key=key, value=value)
            value = await ctx.board.get(key) if way == "read by the caller" else value

    return {"peer-1": boss, **agents}


@pytest.mark.parametrize(
    ("way", "fields", "yields"),
    [
        ("side by side", 1, 1),
        ("in turn", 1, 1),
        ("reading again", 2, 1),
        ("read by the caller", 2, 0),
    ],
)
def test_no_confirmed_write_of_a_sibling_is_lost(way, fields, yields):
    told = []
    with LocalMesh(agents=specialists(way, told)) as mesh:
        mesh.delay(0.05, 0.05)
        mesh.client.board.put("jobs/1", NEW)
        assert settled(mesh)["failed"] == 0
        value = mesh.client.board.get("jobs/1")
    assert (len(value) - 1, len(told)) == (fields, yields)
    assert {"x", "y"} - {*told} <= value.keys()


def test_a_task_replaces_what_was_written_above_or_below_it_and_an_actor_its_own():
    agent, yielded = Agent("desk"), []

    async def mark(ctx, key, state):
        yielded.append((await ctx.board.put(key, {"state": state})).yielded)

    @agent.actor("clerk", key="key").handler
    async def clerk(ctx: Context, key: str, state: str) -> None:
        await mark(ctx, key, state)

    @agent.skill
    async def middle(ctx: Context, key: str) -> None:
        await mark(ctx, key, "2")
        await ctx.call("clerk", key=key, state="3")
        await ctx.call("clerk", key=key, state="4")
        await mark(ctx, key, "5")

    @agent.on("jobs/", where=NEW)
    async def top(ctx: Context, key: str) -> None:
        await mark(ctx, key, "1")
        await ctx.call("middle", key=key)
        await mark(ctx, key, "6")

    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put("jobs/1", NEW)
        assert settled(mesh)["failed"] == 0
        assert (mesh.client.board.get("jobs/1"), yielded) == ({"state": "6"}, [False] * 6)


@pytest.mark.parametrize("reads", [False, True])
def test_a_child_is_refused_if_more_fields_are_hidden_than_a_call_can_name(reads):
    agent, refusals = Agent("desk"), []
    order = ORDER | {f"field-number-{number}": number for number in range(200)}

    @agent.skill
    async def save(ctx: Context, key: str, order: dict) -> None:
        try:
            await ctx.board.put(key, (await ctx.board.get(key) if reads else order) | DONE)
        except Refused as refused:
            refusals.append(refused.message)

    @agent.on("jobs/", where=NEW)
    async def check(ctx: Context, key: str, value: Order) -> None:
        await ctx.call("save", key=key, order=asdict(value))

    with LocalMesh(peers=1, agents=agent) as mesh:
        mesh.client.board.put("jobs/1", order)
        settled(mesh)
        assert mesh.client.board.get("jobs/1") == (order | DONE if reads else order)
    assert ["ctx.board.get" in text for text in refusals] == [True] * (not reads)


@pytest.mark.parametrize("way", ["redacted", "view"])
def test_a_child_restores_only_what_a_type_has_hidden(way):
    agent = Agent("desk")

    @agent.skill
    async def save(ctx: Context, key: str, order: dict) -> None:
        await ctx.board.put(key, order | DONE)

    @agent.on("jobs/", where=NEW)
    async def check(ctx: Context, key: str, value: dict) -> None:
        del value["address"]
        order = await ctx.board.prefix("jobs", Order).get("1") if way == "view" else value
        await ctx.call("save", key=key, order=order)

    with LocalMesh(peers=1, agents=agent) as mesh:
        mesh.client.board.put("jobs/1", ORDER)
        settled(mesh)
        wanted = ORDER | DONE if way == "view" else DONE | {"lines": LINES}
        assert mesh.client.board.get("jobs/1") == wanted


@pytest.mark.parametrize("seconds", [3, 100], ids=["tombstone", "collected"])
def test_a_set_or_an_add_brings_back_nothing_that_was_removed(seconds):
    agent, yielded = Agent("a"), {}

    @agent.skill(slots=8)
    async def child(ctx: Context, key: str) -> None:
        edits = Edits().add(key, "x") if "add" in key else Edits().set(key, "x", 2)
        yielded.setdefault(key, (await ctx.board.write(edits)).yielded)

    @agent.on("jobs/")
    async def label(ctx: Context, key: str, value: dict | list) -> None:
        if key in yielded:
            return
        if "unset" in key:
            await ctx.board.unset(key, "y")
        await ctx.sleep(seconds)
        if "child" in key:
            await ctx.call("child", key=key)
        else:
            edits = Edits().add(key, "x") if "add" in key else Edits().set(key, "x", 2)
            yielded[key] = (await ctx.board.write(edits)).yielded

    keys = [f"jobs/{who}-{how}" for who in ("own", "child") for how in ("set", "unset", "add")]
    with LocalMesh(peers=1, agents=agent) as mesh:
        board = mesh.client.board
        for key in [*keys, "jobs/untouched"]:
            edits = Edits()
            for name in "xyz":
                edits.add(key, name) if "add" in key else edits.set(key, name, 1)
            board.write(edits)
        mesh.run(1)
        for key in keys:
            board.remove(key, "x") if "add" in key else board.unset(key, "x")
        mesh.run(seconds + 5)
        assert [key for key in keys if "x" in board.get(key)] == []
    assert yielded == dict.fromkeys(keys, True) | {"jobs/untouched": False}


@pytest.mark.parametrize("extra", [0, 1])
def test_a_child_is_warned_if_it_writes_a_field_that_it_may_not_have_been_told_of(extra):
    agent = Agent("a")

    @agent.workflow
    async def child(ctx: Context, key: str, field: str) -> None:
        if "read" in key:
            await ctx.board.get(key)
        await ctx.board.set(key, field, 2)

    @agent.workflow
    async def relay(ctx: Context, key: str, field: str) -> None:
        await ctx.call("child", key=key, field=field)

    @agent.on("jobs/", where={"f00": 1})
    async def label(ctx: Context, key: str, value: dict) -> None:
        if "new" not in value:
            field = "f00" if "told" in key else "new"
            await ctx.call("relay" if "relayed" in key else "child", key=key, field=field)

    with LocalMesh(peers=1, agents=agent) as mesh:
        for case in ("told", "read", "blind", "relayed"):
            edits = Edits()
            for number in range(SEEN_PARTS_LIMIT + extra):
                edits.set(f"jobs/{case}", f"f{number:02}", 1)
            mesh.client.board.write(edits)
        mesh.run(10)
        children = [mesh.client.task(row["task"]) for row in mesh.client.tasks(skill="child")]
    warned = set(re.findall(r"has seen in (\S+), so", str([it["warnings"] for it in children])))
    assert len(children) == 4
    assert warned == ({"jobs/blind", "jobs/relayed"} if extra else set())


def test_deleting_a_pheromone_that_has_grown_is_refused_until_it_is_read():
    agent, errors = Agent("a"), []

    @agent.on("jobs/", above=4)
    async def drain(ctx: Context, key: str) -> None:
        await ctx.sleep(3)
        try:
            await ctx.board.delete(key)
        except Refused as error:
            errors.append(error.message)
            await ctx.board.sense(key)
            await ctx.board.delete(key)

    with LocalMesh(peers=1, agents=agent) as mesh:
        mesh.client.board.write(Edits().deposit("jobs/grown", 5).deposit("jobs/decayed", 5))
        mesh.run(1)
        mesh.client.board.deposit("jobs/grown", 1)
        assert settled(mesh)["failed"] == 0
        assert list(mesh.client.board.ls("jobs/")) == []
    assert ["jobs/grown" in text and "sense" in text for text in errors] == [True]


def test_a_write_back_that_is_sent_again_after_an_edit_has_not_yielded(monkeypatch):
    agent, yielded, ask = Agent("a"), [], shared.Shared._ask_peer  # noqa: SLF001

    async def twice(self, asked):
        asked = self._identified(asked)
        await ask(self, asked)
        await self.sleep(5)
        return await ask(self, asked)

    @agent.skill
    async def save(ctx: Context, key: str) -> None:
        yielded.append((await ctx.board.put(key, DONE)).yielded)

    @agent.on("jobs/", where=NEW)
    async def work(ctx: Context, key: str) -> None:
        await ctx.call("save", key=key)

    monkeypatch.setattr(shared.Shared, "_ask_peer", twice)
    with LocalMesh(peers=1, agents=agent) as mesh:
        mesh.client.board.put("jobs/1", NEW)
        mesh.run_until(lambda: mesh.client.board.get("jobs/1") == DONE)
        mesh.client.board.put("jobs/1", {"state": "edited"})
        mesh.run(10)
        assert (mesh.client.board.get("jobs/1"), yielded) == ({"state": "edited"}, [False])


@pytest.mark.parametrize("who", ["client", "token", "skill", "workflow"])
def test_a_post_treats_an_embedding_as_a_put_does(who):
    agent = Agent("poster")
    ways = {"unstated": {}, "keep": {"keep_embedding": True}, "drop": {"embedding": None}}
    ways["new"] = {"embedding": [0, 1]}

    def entries(way):
        return Edits().put(f"notes/{way}", 2, **ways[way]) if ways[way] else {f"notes/{way}": 2}

    async def post(ctx: Context, way: str) -> str:
        try:
            await ctx.board.post(entries(way))
        except Refused as refused:
            return refused.message
        return ""

    (agent.workflow if who == "workflow" else agent.skill)(post)
    with LocalMesh(peers=1, agents=agent) as mesh:
        board, told = mesh.client.board, {}
        token = mesh.client.tokens.create("ada", board_write=["notes/"], skills="").token
        poster = mesh.connect("peer-1", token=token).board if who == "token" else board
        for way in ways:
            board.put(f"notes/{way}", 1, embedding=[1, 0])
            try:
                is_client = who in ("client", "token")
                told[way] = (
                    (poster.post(entries(way)) and "")
                    if is_client
                    else mesh.client.call("post", way=way)
                )
            except Refused as refused:
                told[way] = refused.message
        found = [(it.value, it.embedding) for it in (board.entry(f"notes/{way}") for way in ways)]
    assert found == [(1, [1, 0]), (2, [1, 0]), (2, None), (2, [0, 1])]
    assert "Edits().put(" in told.pop("unstated")
    assert set(told.values()) == {""}


def test_a_refused_post_keeps_its_key_and_a_repeated_one_is_not_refused():
    with LocalMesh(peers=1, agents=[]) as mesh:
        board = mesh.client.board
        first = board.post({"notes/1": "a"}, key="first")
        board.put("notes/1", "a", embedding=[1, 0])
        assert board.post({"notes/1": "a"}, key="first").id == first.id
        with pytest.raises(Refused, match="keep_embedding=True"):
            board.post({"notes/1": "b"}, key="second")
        board.post(Edits().put("notes/1", "c", keep_embedding=True), key="second")
        assert (board.get("notes/1"), board.entry("notes/1").embedding) == ("c", [1, 0])
        with pytest.raises(ValueError, match="only puts"):
            board.post(Edits().delete("notes/1"))


@pytest.mark.parametrize("who", ["client", "skill", "workflow"])
def test_an_update_keeps_what_its_function_has_not_seen(who):
    agent = Agent("a")

    def finish(order: Order | None) -> Order:
        order.state = "done"
        order.lines.reverse()
        return order

    async def advance(ctx: Context) -> None:
        await ctx.board.update("orders/1", finish)

    (agent.workflow if who == "workflow" else agent.skill)(advance)
    with LocalMesh(peers=1, agents=agent) as mesh:
        board = mesh.client.board
        board.put("orders/1", ORDER, ttl=5000, embedding=[1, 0])
        before = board.entry("orders/1")
        board.update("orders/1", finish) if who == "client" else mesh.client.call("advance")
        after = board.entry("orders/1")
    assert after.value == ORDER | DONE | {"lines": LINES[::-1]}
    assert (after.expires, after.embedding) == (before.expires, [1, 0])
