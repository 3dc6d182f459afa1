"""Budgets, rates, the cache, streams and schedules on real peers, which are killed and stopped."""

import json
import signal
from contextlib import ExitStack

import pytest

from mesh import AsyncClient, Restart
from tests.support.processes.keepers import TAKEN_S, lose, marks, row, until_kept
from tests.support.processes.rig import AGENTS, local_mesh, until

BOUNDED = str(AGENTS / "bounded.py")
BUDGET = {"tokens": 2_000}
SLOTS = 10
"""Only so many handlers are sure to begin. One whose reservation is granted late has given up its
slot, and may wait for it behind those that wait for the gate."""
ENDED_S = 150


@pytest.fixture
def five(tmp_path):
    with local_mesh(tmp_path / "five", 5, [BOUNDED]) as mesh:
        yield mesh


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("bounds") / "three", 3, [BOUNDED]) as mesh:
        yield mesh


def test_a_runs_budget_holds_though_its_leader_is_lost(five, tmp_path):
    path, gate = tmp_path / "bill", tmp_path / "gate"
    with five.client(*five.names()) as client:
        handle = client.options(budget=BUDGET).submit("fan", path=str(path), gate=str(gate))

        def is_all_reserved():
            return any("others to settle" in (each["waits_for"] or "") for each in client.tasks())

        until(lambda: len(marks(path)) >= SLOTS and is_all_reserved(), "all of the budget")
        keeper = until_kept(five.client, handle.id)
        lost = marks(path).count(keeper)
        lose(five, keeper)
        gate.touch()
        handle.result(ENDED_S)
        spent = client.task(handle.id)["spent"]["tokens"]
    assert 60 * len(marks(path)) + 40 * lost <= spent
    assert 1_900 < spent <= 2_000


@pytest.mark.slow
def test_a_budget_holds_with_fifty_callers_on_five_peers_while_peers_die(five, tmp_path):
    path, gate = tmp_path / "bill", tmp_path / "gate"
    names = five.names()
    with ExitStack() as stack:
        homes = [names[n % 5 :] + names[: n % 5] for n in range(50)]
        callers = [stack.enter_context(five.client(*each)) for each in homes]
        handles = [
            each.options(budget=BUDGET, principal="acme").submit(
                "think", path=str(path), gate=str(gate)
            )
            for each in callers
        ]

        def is_mostly_reserved():
            return callers[0].budget("acme")["reserved"].get("tokens", 0) >= 1_500

        until(lambda: len(marks(path)) >= SLOTS and is_mostly_reserved(), "most of the budget")
        five.kill("peer-2")
        five.up()
        five.signal("peer-3", signal.SIGSTOP)

        def leader():
            return row(lambda: five.client("peer-1"), handles[2].id).get("custodian")

        until(lambda: leader() not in (None, "peer-3"), "another leader", TAKEN_S)
        gate.touch()
        five.signal("peer-3", signal.SIGCONT)
        five.kill("peer-4")
        five.up()
        errors = [each.outcome(ENDED_S).error for each in handles]
        told = callers[0].budget("acme")
    assert {error and error.kind for error in errors} == {None, "BudgetExceeded"}
    assert 60 * len(marks(path)) <= told["spent"]["tokens"] + told["reserved"]["tokens"] <= 2_000


@pytest.mark.slow
def test_no_reservation_stays_open_after_all_peers_were_stopped_together(three, tmp_path):
    path, gate, names = tmp_path / "bill", tmp_path / "gate", three.names()
    with three.client() as client:
        acme = client.options(budget=BUDGET, principal="stopped")
        tasks = [
            acme.options(to=peer).submit("think", path=str(path), gate=str(gate)).id
            for peer in names * 2
        ]
        until(lambda: len(marks(path)) == len(tasks), "the reservations")
    three.cli("down")
    gate.touch()
    three.up()
    with three.client() as client:
        assert [client.handle(task).result(ENDED_S) for task in tasks] == [60] * len(tasks)
        until(lambda: not client.budget("stopped")["reserved"].get("tokens"), "the settlements")
        assert client.budget("stopped")["counted"]["tokens"] == (100 + 60) * len(tasks)


def test_a_stream_begins_again_and_a_schedule_goes_on_when_their_peers_are_lost(five, tmp_path):
    with five.client(*five.names()) as client:
        parts = client.stream("relay", gate=str(tmp_path / "gate"))
        writer = next(parts)
        with five.client(writer) as there:
            first = there.schedule("* * * * * *", "echo", {"text": "tick"}, missed="all")
        until_kept(five.client, first["task"])
        lose(five, writer)
        assert next(parts) == Restart()
        assert next(parts) != writer
        (tmp_path / "gate").touch()
        assert list(parts) == ["the end"]
        until(lambda: any(each["fired"] > 4 for each in client.schedules()), "firings", TAKEN_S)
        assert five.cli("schedule", "ls", "--json").row["name"] == "echo"
        five.cli("schedule", "rm", "echo")
        keys = [task["key"] or "" for task in client.tasks(limit=1000)]
    fired = sorted(int(key.split("/")[2]) for key in keys if key.startswith("schedule/"))
    assert fired == list(range(fired[0], fired[0] + max(5, len(fired))))
    assert fired[0] <= first["next"]


def test_the_command_line_controls_a_schedule_through_a_kill_of_all_peers(three):
    def schedule(*words, **how):
        return three.cli("schedule", *words, "--json", **how)

    schedule("add", "@annually", "echo", "text=old", "--name", "report", "--overlap", "skip")
    assert schedule("pause", "report").row["paused"]
    schedule("edit", "report", "text=new", "--cron", "0 9 ? * SAT-SUN", "--overlap", "queue")
    schedule("edit", "report", expect=2)
    first = schedule("trigger", "report", "--key", "t-1").row
    for name in three.names():
        three.kill(name)
    three.up()
    until(lambda: schedule("ls").rows, "the schedule", TAKEN_S)
    again = schedule("trigger", "report", "--key", "t-1").row
    assert (again["fired"], again["paused"], again["overlap"]) == (1, True, "queue")
    with three.client() as client:
        assert client.handle(first["last_task"]).result(TAKEN_S) == "new"
    assert schedule("resume", "report").row["next"] % 86_400 == 9 * 3600
    schedule("rm", "report")


def test_all_peers_share_a_cache_and_a_rate(three, tmp_path):
    path = tmp_path / "looked"
    for name in three.names():
        with three.client(name) as client:
            assert list(client.map("look", [{"path": str(path), "text": t} for t in "aab"])) == [
                *"AAB"
            ]
    third = three.cli(
        "call", "look", f"path={path}", "text=c", "--deadline", "1", "--json", expect=1
    )
    assert (third.row["state"], sorted(marks(path))) == ("expired", ["a", "b"])


def test_a_handler_with_a_loop_of_its_own_draws_from_a_budget_of_the_command_line(three):
    terms = ("--principal", "ops", "--budget", "tokens=55", "--json")
    three.cli("call", "own_loop", *terms)
    assert three.cli("call", "own_loop", *terms, expect=1).row["error"]["kind"] == "BudgetExceeded"
    assert three.cli("budget", "ops", "--json").row["spent"]["usd"] == 0.25
    three.cli("call", "own_loop", "--budget", "tokens", expect=2)


def test_the_command_line_prints_a_part_before_the_next_is_there(three, tmp_path):
    with three.start_cli("call", "write", f"gate={tmp_path / 'gate'}", "--stream", "--json") as cli:
        first = json.loads(cli.stdout.readline())
        (tmp_path / "gate").touch()
        second, end = map(json.loads, cli.stdout)
    assert (first["number"], second) == (0, {"part": "the end", "number": 1})
    assert end["result"] == [first["part"], "the end"]


async def test_coroutines_read_streams(three, tmp_path):
    came = []
    async with AsyncClient(dir=three.path) as client:
        async for part in client.stream("write", gate=str(tmp_path / "gate")):
            came.append(part)
            (tmp_path / "gate").touch()
    assert came[1:] == ["the end"]
