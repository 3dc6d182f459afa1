"""A join runs once for a version of an entry, with the parts that were made for that version."""

from dataclasses import dataclass

import pytest

from mesh import Agent, Context, NoRetry, Parts, Refused
from mesh.definitions.topic_format import PARTS_BYTES
from mesh.telemetry.swarm_reader import read_once
from mesh.testing import LocalMesh
from protocols.reactions.key_state import Part, Wait
from protocols.reactions.waits import WaitRows


def desk(parts=("damage", "risk"), within=60, **options):
    """Each specialist takes as long as its field of the entry says, or is silent without one."""
    agent, verdicts = Agent("claims"), []

    def specialist(name):
        @agent.on("photos/", name=name, strict=True)
        async def work(ctx: Context, value: dict) -> None:
            if name in value:
                await ctx.sleep(value[name])
                await ctx.contribute(name, value["photo"])

    specialist("damage")
    specialist("risk")

    @agent.on("photos/", parts=parts, within=within, **options)
    def conclude(key: str, value: dict, parts: Parts) -> None:
        verdicts.append((value["photo"], dict(parts), parts.missing, parts.is_complete))
        if value.get("fails") and len(verdicts) == 1:
            raise NoRetry("broken")

    return agent, verdicts


def row_of(mesh, name="conclude"):
    return next(row for row in mesh.client.reactions() if row["reaction"] == name)


def whole(photo):
    return photo, {"damage": photo, "risk": photo}, [], True


def wait_for(name):
    return Wait(0, parts=(Part(name, "", 0),))


@pytest.fixture
def stored(monkeypatch):
    """Returns a function that reads which of the parts that were ever stored still are."""
    written, put_part = [], WaitRows.put_part

    def spy(self, key, name, value):
        written.append((self, key, name))
        put_part(self, key, name, value)

    monkeypatch.setattr(WaitRows, "put_part", spy)
    return lambda: [name for rows, key, name in written if rows.values(key, wait_for(name))]


def test_a_join_waits_without_a_task_and_its_chain_waits_for_it(stored):
    agent, verdicts = desk()
    with LocalMesh(agents=agent) as mesh:
        chain = mesh.client.board.post({"photos/1": {"photo": "a", "damage": 0, "risk": 20}})
        mesh.run(5)
        row = row_of(mesh)
        assert (row["pending"], row["waiting"], row["in_flight"]) == (1, 1, 0)
        assert [(it["key"], it["parts"], it["missing"]) for it in row["waits"]] == [
            ("photos/1", ["damage"], ["risk"])
        ]
        waits = {it.name: it.why for it in chain.status().pending}
        assert waits["conclude"] == "it waits for the part risk, for at most 1 min"
        (node,) = (it for it in mesh.client.trace("photos/1") if it["kind"] == "pending")
        assert (node["name"], node["why"]) == ("conclude", waits["conclude"])
        (prefix,) = (it for it in read_once(mesh.client.ask, 0, 0).nodes if it.kind == "prefix")
        assert prefix.waits == ["conclude waits for the part risk of photos/1"]
        assert stored() == ["damage"]
        report = chain.wait()
        assert (verdicts, report.is_complete, report.incomplete) == ([whole("a")], True, [])
        mesh.run(120)
        assert (len(verdicts), row_of(mesh)["pending"], stored()) == (1, 0, [])


def test_when_its_time_is_up_it_runs_with_what_it_has_and_says_what_is_missing():
    agent, verdicts = desk(within=30)
    with LocalMesh(agents=agent) as mesh:
        chain = mesh.client.board.post({"photos/1": {"photo": "a", "damage": 20, "risk": 70}})
        mesh.run(45)
        assert verdicts == [], "the time begins with the first part"
        mesh.run(10)
        assert verdicts == [("a", {"damage": "a"}, ["risk"], False)]
        (gap,) = chain.wait().incomplete
        assert (gap.name, gap.why) == ("conclude", "it ran without the part risk")
        mesh.run(60)
        row = row_of(mesh)
        assert (len(verdicts), row["incomplete"], row["pending"]) == (1, 1, 0)


def test_a_version_without_parts_starts_nothing_and_holds_up_no_chain():
    agent, verdicts = desk(within=5)
    with LocalMesh(agents=agent) as mesh:
        assert mesh.client.board.post({"photos/1": {"photo": "a"}}).wait(10).is_complete
        mesh.run(60)
        assert (verdicts, row_of(mesh)["pending"]) == ([], 0)


def test_an_edit_or_a_delete_ends_the_wait_and_drops_the_parts(stored):
    agent, verdicts = desk()
    with LocalMesh(agents=agent) as mesh:
        board = mesh.client.board
        board.put("photos/1", {"photo": "old", "damage": 0, "risk": 10})
        chain = board.post({"photos/2": {"photo": "gone", "damage": 0}})
        mesh.run(5)
        board.put("photos/1", {"photo": "new", "damage": 15, "risk": 0})
        board.delete("photos/2")
        assert chain.wait(10).superseded == ["photos/2"]
        mesh.run(120)
        assert (verdicts, stored()) == ([whole("new")], [])


def test_a_cancelled_chain_does_not_wait_for_its_join(stored):
    agent, verdicts = desk(within=600)
    with LocalMesh(agents=agent) as mesh:
        chain = mesh.client.board.post({"photos/1": {"photo": "a", "damage": 0, "risk": 100}})
        mesh.run(5)
        chain.cancel()
        mesh.run(10)
        assert chain.status().pending == []
        mesh.run(700)
        assert (verdicts, stored(), row_of(mesh)["incomplete"]) == ([], [], 0)


def test_a_task_that_has_not_begun_never_takes_a_new_value_with_old_parts():
    agent, verdicts = desk(rate="1/m")
    with LocalMesh(agents=agent) as mesh:
        for key, photo in (("photos/0", "first"), ("photos/1", "old"), ("photos/1", "new")):
            mesh.client.board.put(key, {"photo": photo, "damage": 0, "risk": 1})
            mesh.run(5)
        mesh.run(200)
        assert verdicts == [whole("first"), whole("new")]


def test_a_number_takes_any_parts_and_each_join_gets_its_own():
    agent, verdicts = desk(parts=1)
    others = []

    @dataclass
    class Finding:
        score: int

    @agent.on("scans/")
    def score(ctx: Context, value: int) -> None:
        ctx.contribute_sync("first", Finding(value))
        ctx.contribute_sync("first", Finding(0))

    @agent.on("scans/", parts=2, within=5)
    def count(ctx: Context, parts: Parts[Finding]) -> None:
        others.append((dict(parts), parts.is_complete, ctx.change.lacks))

    @agent.on("scans/", parts=["first"], within=5)
    def single(parts: dict) -> None:
        others.append((dict(parts), parts.is_complete, 0))

    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put("photos/1", {"photo": "a", "damage": 9, "risk": 1})
        mesh.client.board.put("scans/1", 7)
        mesh.run(30)
    assert verdicts == [("a", {"risk": "a"}, [], True)]
    assert others == [({"first": {"score": 7}}, True, 0), ({"first": Finding(7)}, False, 1)]


def test_a_failed_join_is_retried_with_its_parts(stored):
    agent, verdicts = desk()
    with LocalMesh(agents=agent, dead_letters=["conclude"]) as mesh:
        mesh.client.board.put("photos/1", {"photo": "a", "damage": 0, "risk": 0, "fails": True})
        mesh.run(100)
        row = row_of(mesh)
        assert (row["failed_entries"], row["pending"], len(stored())) == (1, 0, 2)
        mesh.client.retry_reaction("conclude")
        mesh.run(5)
        assert (verdicts, stored()) == ([whole("a")] * 2, [])


def test_a_part_is_erased_with_the_run_that_made_it(stored):
    agent, verdicts = desk()
    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put("photos/1", {"photo": "a", "damage": 0, "risk": 20})
        mesh.run(5)
        (run,) = mesh.client.tasks(tags={"reaction": "damage"})
        mesh.client.erase(run["task"])
        assert stored() == []
        mesh.run(100)
        assert verdicts == [("a", {"risk": "a"}, ["damage"], False)]


def test_a_part_that_no_join_takes_is_reported():
    agent, _ = desk(parts=["damage"])
    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put("photos/1", {"photo": "a", "risk": 0})
        mesh.run(60)
        (run,) = mesh.client.tasks(tags={"reaction": "risk"})
        assert "no join on photos/1 takes it" in mesh.client.task(run["task"])["warnings"][0]


@pytest.mark.parametrize(("parts", "warnings"), [(("damage", "risk"), 1), (1, 0)])
def test_a_late_part_is_reported_if_its_join_names_it(parts, warnings):
    agent, verdicts = desk(parts)
    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put("photos/1", {"photo": "a", "damage": 0, "risk": 100})
        mesh.run(120)
        (run,) = mesh.client.tasks(tags={"reaction": "risk"})
        said = mesh.client.task(run["task"])["warnings"]
        assert ["came after its join" in each for each in said] == [True] * warnings
        assert [given for _, given, *_ in verdicts] == [{"damage": "a"}]


def test_parts_that_are_too_large_or_outside_a_reaction_are_refused():
    agent, kinds = Agent("limits"), []

    @agent.on("scans/")
    async def large(ctx: Context) -> None:
        for name, size in (("a", PARTS_BYTES // 2), ("b", PARTS_BYTES // 2), ("c", PARTS_BYTES)):
            try:
                await ctx.contribute(name, "x" * size)
            except Refused as refused:
                kinds.append((name, refused.kind))

    agent.on("scans/", name="join", parts=3, within=1)(lambda: None)
    with LocalMesh(peers=1, agents=agent) as mesh:
        mesh.client.board.post({"scans/1": 1}).wait()
        mesh.client.call("large")
    assert kinds == [("b", "TooLarge"), ("c", "TooLarge"), *[(it, "NoEntry") for it in "abc"]]


@pytest.mark.parametrize("victim", ["peer-1", "peer-2", "peer-3"])
def test_parts_and_times_outlast_a_leader(victim):
    agent, verdicts = desk(within=90)
    with LocalMesh(agents=agent) as mesh:
        for n in range(8):
            times = {"damage": 0} | ({"risk": 30} if n % 2 else {})
            mesh.client.board.put(f"photos/{n}", {"photo": n, **times})
        mesh.run(10)
        mesh.kill(victim)
        mesh.run(70)
        assert sorted(verdicts) == [whole(n) for n in (1, 3, 5, 7)]
        mesh.run(15)
        assert sorted(verdicts[4:]) == [(n, {"damage": n}, ["risk"], False) for n in (0, 2, 4, 6)]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"parts": ["a"]}, "needs a time limit"),
        ({"within": 5}, "add parts= or above="),
        ({"parts": "risk", "within": 5}, "must be a list of names"),
        ({"parts": [], "within": 5}, "1 to 64 parts"),
        ({"parts": 65, "within": 5}, "1 to 64 parts"),
        ({"parts": 2, "within": 0}, "longer than 0"),
        ({"parts": 2, "within": 5, "deletes": True}, "cannot have deletes="),
        ({"parts": 2, "within": 5, "above": 1}, "cannot have above="),
    ],
)
def test_a_declaration_that_could_not_work_is_refused(options, text):
    with pytest.raises((TypeError, ValueError), match=text):
        Agent("a").on("photos/", **options)
