"""Workflows in a simulated mesh: steps, people, messages and days, while peers die."""

import asyncio
import dataclasses
import random
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from mesh.agent import Agent, Context, OutcomeUnknown, StepFailed
from mesh.testing import BadRecording, LocalMesh, NotRecorded
from tests.support.local_mesh.agents import diary, slow_double, worker

DAY_S = 24 * 3600
press = Agent("press")


@dataclasses.dataclass
class Score:
    value: int


def judge(numbers: list[int]) -> Score:
    diary.append("judge")
    return Score(sum(numbers))


@press.workflow(retries=0)
async def reviews(ctx: Context, count: int) -> dict[str, Any]:
    begun = await ctx.now()
    doubled = await ctx.map(slow_double, [{"n": n} for n in range(count)])
    score = await ctx.step(judge, doubled)
    await ctx.sleep(3 * DAY_S)
    answer = await ctx.ask("Publish?", options=["yes", "no"], about=score)
    word = await ctx.receive("word", timeout=DAY_S)
    days = (await ctx.now() - begun) / DAY_S
    return {"score": score.value, "answer": answer, "word": word, "days": round(days)}


def local_mesh(peers: int = 4, seed: int = 6, **more: Any) -> LocalMesh:
    return LocalMesh(peers=peers, agents=[press, worker], seed=seed, **more)


def test_a_workflow_waits_for_days_for_people_and_for_messages() -> None:
    with local_mesh(takes={judge: 5}) as mesh:
        handle = mesh.client.submit("reviews", count=3)
        mesh.run(8)
        assert diary.count("judge") == 1
        assert mesh.questions() == []
        mesh.run_until(mesh.questions)
        (question,) = mesh.questions()
        assert (question["question"], question["about"]) == ("Publish?", {"value": 6})
        assert mesh.client.questions()[0]["id"] == question["id"]
        assert mesh.running() == [], "it is put away"
        assert mesh.answer(question["id"], "yes")["by"] == "tester@peer-1"
        mesh.run(DAY_S / 2)
        mesh.client.send(handle.id, "word", "go")
        assert handle.result() == {"score": 6, "answer": "yes", "word": "go", "days": 4}
        assert 3.5 < mesh.now / DAY_S < 3.6


@pytest.mark.parametrize("seed", range(4))
def test_what_finished_is_not_done_again_whoever_dies(seed: int) -> None:
    rng = random.Random(seed)
    with local_mesh(seed=seed) as mesh:
        handle = mesh.client.submit("reviews", count=12)
        for _ in range(4):
            mesh.run(rng.uniform(0.5, 3))
            victim = rng.choice(mesh.peers)
            mesh.pause("peer-3", rng.uniform(0, 2))
            mesh.kill(victim)
            mesh.partition(["peer-1", "peer-2"], ["peer-3", "peer-4"])
            mesh.run(rng.uniform(0, 2))
            mesh.heal()
            mesh.restart(victim)
        mesh.client.send(handle.id, "word", "go")
        mesh.run_until(mesh.questions)
        for peer in mesh.peers:  # its leader, too: all that it had kept is on disk
            mesh.kill(peer)
        for peer in mesh.peers:
            mesh.restart(peer)
        mesh.run_until(mesh.questions)  # once one of them keeps the others' tasks again
        mesh.answer(mesh.questions()[0]["id"], "no")
        assert handle.result()["score"] == 132
        ended = Counter(line for line in diary if line.startswith("finally"))
        assert list(ended.values()) == [1] * 12


def test_a_question_outlasts_the_peer_that_keeps_it() -> None:
    with local_mesh() as mesh:
        with mesh.connect("peer-1") as client:
            handle = client.submit("reviews", count=1)
            task = handle.id
        mesh.run_until(mesh.questions)
        mesh.kill("peer-1")
        mesh.run(20 * DAY_S)
        assert [each["question"] for each in mesh.questions()] == ["Publish?"]
        other = mesh.connect("peer-2")
        told = other.task(task)
        assert (told["custodian"] != "peer-1", told["accepted_by"]) == (True, "peer-1")
        mesh.answer(mesh.questions()[0]["id"], "yes")
        other.send(task, "word", "go")
        mesh.run(5)
        assert other.task(task)["result"]["word"] == "go"


def test_what_waits_for_somebody_when_a_test_ends_is_stopped() -> None:
    with local_mesh() as mesh:
        handle = mesh.client.submit("reviews", count=1)
        mesh.run_until(mesh.questions)
    assert handle.state == "cancelled"


# What talks to the outside.


async def fetch(url: str) -> Score:
    diary.append(f"fetch {url}")
    await asyncio.sleep(0.01)
    if diary.count(f"fetch {url}") == 1:
        raise OSError("the line is busy")
    return Score(len(url))


@press.workflow(version="3", retries=0)
async def reads(ctx: Context, urls: list[str]) -> int:
    scores = [await ctx.step(fetch, url) for url in urls]
    return sum(score.value for score in scores)


def test_steps_that_ask_the_outside_are_recorded_and_replayed(tmp_path: Path) -> None:
    file = tmp_path / "answers.json"
    with local_mesh(record=file) as mesh:
        assert mesh.client.call("reads", urls=["/tides", "/ink"]) == 10
    assert diary == ["fetch /tides", "fetch /tides", "fetch /ink", "fetch /ink"]
    diary.clear()
    with local_mesh(seed=7, replay=file, takes={fetch: 20}) as mesh:
        handle = mesh.client.submit("reads", urls=["/tides", "/ink"])
        for _ in range(4):
            mesh.run(15)
            for peer in mesh.running(handle):
                if peer != "peer-1":
                    mesh.kill(peer)
                    mesh.restart(peer)
        assert handle.result() == 10
    assert diary == []
    with (
        pytest.raises(NotRecorded, match=r"reads\.fetch.*/moon"),
        local_mesh(replay=file) as mesh,
    ):
        mesh.client.call("reads", urls=["/moon"])


def test_plain_functions_are_recorded_where_they_are_named(tmp_path: Path) -> None:
    file = tmp_path / "answers.json"
    with local_mesh(record=file, recorded=[judge]) as mesh:
        mesh.client.submit("reviews", count=2)
        mesh.run(20)
    diary.clear()
    with local_mesh(replay=file) as mesh:
        mesh.client.submit("reviews", count=2)
        mesh.run_until(mesh.questions)
        assert mesh.questions()[0]["about"] == {"value": 2}
    assert "judge" not in diary


def test_without_a_recording_a_step_that_only_sleeps_runs() -> None:
    with local_mesh() as mesh:
        assert mesh.client.call("reads", urls=["/tides"]) == 6


def test_a_workflow_itself_is_not_recorded(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="reads is a workflow"):
        local_mesh(record=tmp_path / "answers.json", recorded=["reads"])


@press.workflow(retries=0)
async def mixes(ctx: Context) -> None:
    async def both() -> None:
        await asyncio.sleep(0)
        await ctx.board.get("key")

    await ctx.step(both)


def test_a_step_cannot_be_recorded_in_part(tmp_path: Path) -> None:
    with (
        pytest.raises(BadRecording, match=r"mixes\.both"),
        local_mesh(record=tmp_path / "answers.json") as mesh,
    ):
        mesh.client.call("mixes")


# Time limits, and what may not run twice.


async def dawdles() -> None:
    pass


@press.workflow(retries=0)
async def hurries(ctx: Context, within: float) -> str:
    async def naps() -> None:
        await ctx.sleep(100)

    once = ctx.options(timeout=within, retries=0)
    told = []
    for function in (dawdles, naps):
        try:
            await once.step(function)
        except StepFailed as error:
            told.append(f"{error.step}: {error.kind}")
    return ", ".join(told)


def test_time_limits_of_steps_are_virtual() -> None:
    with local_mesh(takes={dawdles: 30}) as mesh:
        assert mesh.client.call("hurries", within=10) == "dawdles: Timeout, naps: Timeout"
        assert 20 <= mesh.now < 22
        assert mesh.client.call("hurries", within=1000) == ""


def charge() -> str:
    diary.append("charge")
    return "paid"


@press.workflow
async def sells(ctx: Context) -> str:
    try:
        return await ctx.options(repeatable=False).step(charge)
    except OutcomeUnknown:
        return "who knows"


def test_nobody_knows_how_a_step_ended_whose_peer_died_with_it() -> None:
    with local_mesh(takes={charge: 10}) as mesh:
        handle = mesh.client.options(to="peer-3", strategy="direct").submit("sells")
        mesh.run(3)
        mesh.kill("peer-3")
        mesh.restart("peer-3")
        assert handle.result() == "who knows"
        assert diary == ["charge"]
        assert mesh.client.call("sells") == "paid"


def test_a_run_of_workflows_is_the_same_for_the_same_seed() -> None:
    def digest() -> str:
        with local_mesh(seed=21) as mesh:
            handle = mesh.client.submit("reviews", count=4)
            mesh.run(1)
            mesh.kill("peer-2")
            mesh.run_until(mesh.questions)
            handle.cancel()
        return mesh.digest

    assert digest() == digest()
