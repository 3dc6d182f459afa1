"""Actors, topics, locks, votes and the debugger work under `explore`, and raise no false alarm."""

import asyncio
import os
import subprocess
import sys
import threading
import time

import pytest

from mesh import Agent, Context
from mesh.testing import explore
from mesh.testing.explorer.plans import Aimed, Plan, Point

bank = Agent("bank")
account = bank.actor("account", key="name")
seen = []
LOCKS = {
    "asyncio.Lock": asyncio.Lock(),
    "asyncio.Semaphore": asyncio.Semaphore(1),
    "threading.Lock": threading.Lock(),
    "threading.RLock": threading.RLock(),
    "threading.Semaphore": threading.Semaphore(1),
}
SHOP = """
import gc

from mesh import Agent, Context
from mesh.testing import explore

shop = Agent("shop")
gc.disable()  # A collection just after `breakpoint()` would make pdb stop in its callback.

def charge(cents):
    breakpoint()
    return cents

@shop.workflow(strict=True)
async def order(ctx: Context) -> None:
    await ctx.step(charge, 500)

explore(agents=shop, peers=1)(lambda mesh: mesh.client.call(order))()
"""


@pytest.fixture(autouse=True)
def _in_a_folder_of_its_own(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    seen.clear()


@bank.subscribe("deposits", name="accounts")
@account.handler(strict=True)
async def deposit(ctx: Context, name: str, cents: int) -> None:
    await ctx.memory.append("deposits", cents)
    await ctx.step(seen.append, cents)


@account.query
async def deposits(ctx: Context, name: str) -> list[int]:
    return await ctx.memory.tail("deposits", 10)


@bank.workflow(strict=True)
async def announce(ctx: Context) -> None:
    for cents in (1, 2):
        await ctx.publish("deposits", {"name": "ada", "cents": cents}, key="ada")


@bank.skill
def is_sound() -> bool:
    return True


@bank.workflow(strict=True)
async def audit(ctx: Context) -> bool:
    decision = await ctx.decide(is_sound, {})
    return decision.is_certified and decision.choice


@bank.workflow(strict=True)
async def add_one(ctx: Context, after: float) -> None:
    await ctx.sleep(after)
    await ctx.board.put("count", (await ctx.board.get("count") or 0) + 1)


@bank.skill
async def claim_both(ctx: Context) -> None:
    strong = ctx.board.strong
    await asyncio.gather(*(strong.compare_and_set("owner", None, name) for name in "ab"))
    await asyncio.gather(*(ctx.board.put("owner", name) for name in "ab"))


@bank.skill(slots=3)
async def hold(kind: str) -> None:
    async with LOCKS[kind]:
        seen.append("in")
        await asyncio.sleep(1)


@bank.skill(slots=3)
def hold_in_a_thread(ctx: Context, kind: str) -> None:
    with LOCKS[kind]:
        seen.append("in")
        time.sleep(1)


@bank.skill
async def bystander() -> None: ...


def subject_of(test, **options):
    return explore(agents=bank, **options)(test).explored.subject


def troubles(subject, kinds):
    """Try each fault at the first effect of these kinds, and return those that fail the test."""
    calm = subject.run(Plan(1))
    assert calm.trouble is None, "\n".join(calm.story)
    aimed = [each for each in calm.possible if each.point.kind in kinds and each.point.nth == 1]
    runs = [subject.run(Plan(1, (each,))) for each in aimed]
    assert runs
    assert all(run.struck and not run.is_void for run in runs)
    return {run.struck[0].fault: run.trouble.text for run in runs if run.trouble}


def test_an_actor_gets_a_topics_events_once_and_only_its_step_repeats():
    def test(mesh):
        seen.clear()
        mesh.client.call(announce)
        mesh.run(3)
        assert mesh.client.call(deposits, name="ada") == [1, 2]
        assert seen == [1, 2]

    subject = subject_of(test, without=["delay", "stretch", "overtake"])
    early = Aimed("overtake", Point("deposit", "step", "append", 1))
    assert subject.run(Plan(1, (early,))).is_void, "the query is no action that could overtake"
    found = troubles(subject, ("step", "request"))
    assert "crash-after" in found
    assert all("[1, 1, 2]" in text for text in found.values()), found


def test_a_vote_survives_every_fault():
    def test(mesh):
        assert mesh.client.call(audit)

    assert troubles(subject_of(test, peers=4), ("vote",)) == {}


@pytest.mark.parametrize(("exclusive", "is_lost"), [(None, True), ("count", False)])
def test_an_exclusive_key_prevents_the_lost_update_that_a_delay_finds(exclusive, is_lost):
    def test(mesh):
        client = mesh.client.options(exclusive=exclusive) if exclusive else mesh.client
        for handle in [client.submit(add_one, after=after) for after in (0, 0.5)]:
            handle.result()
        assert mesh.client.board.get("count") == 2

    subject = subject_of(test, without=["split", "restart", "crash-before", "crash-after"])
    assert list(troubles(subject, ("write",))) == ["delay", "stall-before"] * is_lost


def test_only_a_request_that_a_peer_passes_on_is_overtaken_within_an_attempt():
    def test(mesh):
        mesh.client.call(claim_both)
        seen.append((mesh.client.board.strong.get("owner"), mesh.client.board.get("owner")))

    subject = subject_of(test, peers=1)
    for aimed in subject.run(Plan(1)).possible:
        if (aimed.fault, aimed.point.kind, aimed.point.nth) == ("delay", "write", 1):
            subject.run(Plan(1, (aimed,)))
    assert seen == [("a", "b"), ("b", "b"), ("a", "b")]


@pytest.mark.parametrize("kind", LOCKS)
def test_a_crash_frees_a_modules_lock_and_forgets_its_dead_waiters(kind):
    def test(mesh):
        seen.clear()
        skill = hold if kind.startswith("asyncio") else hold_in_a_thread
        handles = [mesh.client.submit(skill, kind=kind) for _ in range(2)]
        mesh.run_until(lambda: seen)
        mesh.client.submit(bystander)
        for handle in handles:
            handle.result()
        assert mesh.now >= 2, "they take turns"

    subject = subject_of(test, peers=1)
    crash = Aimed("crash-after", Point("bystander", "handler", "", 1))
    for faults in ((crash,), ()):  # Nothing of a run stays in the lock.
        run = subject.run(Plan(1, faults))
        assert (run.trouble, run.is_void, len(seen)) == (None, False, 2 + len(faults))


def test_a_replay_stops_at_a_breakpoint_in_a_step_and_goes_on(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    plan = "1,crash-after/order/step/charge/1"
    ran = subprocess.run(
        [sys.executable, "shop.py"], input="p cents * 2\nc\np cents * 3\nc\n", text=True,
        env=os.environ | {"MESH_REPLAY": plan, "PYTHONBREAKPOINT": ""},
        capture_output=True, timeout=120, check=True,
    )  # fmt: skip
    assert "(Pdb) 1000" in ran.stdout
    assert "(Pdb) 1500" in ran.stdout
    assert "the replay passed, with 1 of its 1 faults" in ran.stdout
