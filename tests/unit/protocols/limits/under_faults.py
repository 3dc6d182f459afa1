"""All bounds at once while peers die, stop and are cut off, judged by what handlers really did.

A sweep: ``python -m tests.unit.protocols.limits.under_faults FIRST_SEED COUNT [--brief]``.
"""

import random
import sys
import traceback
from collections import Counter
from unittest.mock import patch

from mesh import Agent, Context, Restart, TaskFailed
from mesh.testing import LocalMesh, electorate

BUDGET, MOST, RATE, WINDOW_S, EVERY_S = 600, 100, 3, 5, 4
SYNCED_MS = 20
agent = Agent("bounded")


@agent.skill(slots=4)
async def think(ctx: Context, payer: str, used: int) -> None:
    async with ctx.reserve(tokens=MOST):
        ctx.log("billed", payer=payer, used=used)
        await ctx.sleep(used / 30)
        ctx.spend(tokens=used)


@agent.skill(slots=4, reserve={"tokens": MOST})
async def priced(ctx: Context, payer: str, used: int) -> None:
    ctx.log("billed", payer=payer, used=used)
    await ctx.sleep(used / 30)
    ctx.spend(tokens=used)


@agent.workflow
async def run(ctx: Context) -> None:
    inputs = [{"payer": "run", "used": ctx.random.randint(20, MOST)} for _ in range(7)]
    await ctx.gather(*[ctx.map(each, inputs, return_exceptions=True) for each in (think, priced)])


@agent.skill(rate=f"{RATE}/{WINDOW_S}s", slots=4)
def fetch(ctx: Context) -> None:
    ctx.log("fetched")


@agent.skill(cache=600, slots=4)
async def square(ctx: Context, number: int) -> int:
    await ctx.sleep(2)
    return number * number


@agent.skill
async def write(ctx: Context):
    for number in range(12):
        yield [ctx.attempt, number]
        await ctx.sleep(1)


@agent.skill
def tick(ctx: Context) -> None:
    ctx.log("fired")


class Play:
    """The loads of one seed. Each begins its work, yields for the faults, and judges."""

    def __init__(self, mesh, rng, is_timely):
        self.mesh, self.rng, self.is_timely = mesh, rng, is_timely
        self.clients = [mesh.connect(peer) for peer in mesh.peers]

    def anywhere(self, **options):
        return self.rng.choice(self.clients).options(**options)

    def did(self, text):
        return [line for line in self.mesh.logs if line.text == text]

    def billed(self, payer):
        return sum(
            each.fields["used"] for each in self.did("billed") if each.fields["payer"] == payer
        )

    def schedule(self):
        first = self.anywhere().schedule(f"*/{EVERY_S} * * * * *", tick, missed="all")["next"]
        yield
        client = self.mesh.client
        self.mesh.run(3 * EVERY_S)
        client.unschedule("tick")
        self.mesh.run(2)
        ticks = [task for task in client.tasks(limit=1000) if task["skill"] == "tick@1"]
        fired = sorted(int(task["key"].split("/")[2]) for task in ticks)
        assert fired == [first + EVERY_S * n for n in range(max(3, len(fired)))]
        for task, count in Counter(line.task for line in self.did("fired")).items():
            assert count == 1 or count <= client.task(task)["attempts"]

    def budget_of_a_run(self):
        top = self.anywhere(budget={"tokens": BUDGET}).submit(run)
        yield
        end([top])
        self.mesh.run(8)
        assert 0 < self.billed("run") <= self.mesh.client.task(top.id)["spent"]["tokens"] <= BUDGET

    def budget_of_a_principal(self):
        handles = [
            self.anywhere(budget={"tokens": BUDGET}, principal="acme").submit(
                self.rng.choice((think, priced)), payer="acme", used=self.rng.randint(20, MOST)
            )
            for _ in range(14)
        ]
        yield
        end(handles)
        self.mesh.run(8)
        told = self.mesh.client.budget("acme")
        counted = told["spent"]["tokens"] + told["reserved"]["tokens"]
        assert 0 < self.billed("acme") <= counted <= BUDGET

    def rate(self):
        handles = [self.anywhere().submit(fetch) for _ in range(9)]
        yield
        end(handles)
        if self.is_timely:
            times = [line.at for line in self.did("fetched")]
            assert all(b - a >= WINDOW_S for a, b in zip(times, times[RATE:], strict=False)), times

    def cache(self):
        handles = [
            self.anywhere(delay=self.rng.uniform(0, 6)).submit(square, number=n % 2)
            for n in range(6)
        ]
        yield
        end(handles)
        assert all(each.outcome().value in (n % 2, None) for n, each in enumerate(handles))

    def stream(self):
        handle = self.anywhere().submit(write)
        parts = handle.parts()
        read = [next(parts)]
        yield
        try:
            for part in parts:
                read = [] if isinstance(part, Restart) else [*read, part]
            assert read == handle.result()
        except TaskFailed:
            end([handle])

    LOADS = (schedule, budget_of_a_run, budget_of_a_principal, rate, cache, stream)


def end(handles):
    for handle in handles:
        error = handle.outcome().error
        # Two kills soon after a task began are held against it.
        assert error is None or error.kind in ("BudgetExceeded", "PoisonTask"), error


def play(seed, is_brief=False):
    """All loads on up to five peers; a brief run has one of them, on three."""
    rng = random.Random(seed)
    faults = rng.choice((("kill",), ("kill", "all"), ("kill", "pause", "cut", "loss")))
    # A rate is promised where clocks agree, and nothing holds an attempt up after its turn.
    is_timely = "pause" not in faults
    apart_ms = SYNCED_MS if is_timely else electorate.CLOCKS_APART_MS
    with patch.object(electorate, "CLOCKS_APART_MS", apart_ms):
        mesh = LocalMesh(peers=3 if is_brief else rng.choice((3, 4, 5)), agents=agent, seed=seed)
    with mesh:
        played = Play(mesh, rng, is_timely)
        loads = [load(played) for load in ([rng.choice(Play.LOADS)] if is_brief else Play.LOADS)]
        for load in loads:
            next(load)
        strike(mesh, rng, faults)
        for load in reversed(loads):
            next(load, None)


def strike(mesh, rng, faults):
    for _ in range(3):
        mesh.run(rng.uniform(0, 2))
        fault, peer, lasts = rng.choice(faults), rng.choice(mesh.peers), rng.uniform(0.1, 6)
        down = {"kill": [peer], "all": mesh.peers}.get(fault, [])
        for each in down:
            mesh.kill(each)
        if fault == "pause":
            mesh.pause(peer, lasts)
        elif fault == "cut":
            mesh.partition([peer], [each for each in mesh.peers if each != peer])
        elif fault == "loss":
            mesh.loss(0.1)
        mesh.run(lasts + 0.01)
        mesh.heal()
        mesh.loss(0)
        for each in down:
            mesh.restart(each)


if __name__ == "__main__":
    begin, count = map(int, sys.argv[1:3])
    failed = 0
    for seed in range(begin, begin + count):
        try:
            play(seed, "--brief" in sys.argv)
        except Exception as error:  # noqa: BLE001  # told, and the sweep goes on
            failed += 1
            where = traceback.extract_tb(error.__traceback__)[-1].line
            print(f"seed {seed}: {error!r} in `{where}`", flush=True)
        if (seed - begin + 1) % 100 == 0 or seed == begin + count - 1:
            print(f"{seed - begin + 1} of {count} seeds, {failed} failed", flush=True)
    sys.exit(failed > 0)
