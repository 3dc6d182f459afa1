"""All bounds at once while peers die, stop and are cut off, judged by what handlers really did.

A sweep: ``python -m tests.bounds.under_faults FIRST_SEED COUNT``.
"""

import random
import sys
import traceback
from collections import Counter, defaultdict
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


def play(seed):
    rng = random.Random(seed)
    faults = rng.choice((("kill",), ("kill", "all"), ("kill", "pause", "cut", "loss")))
    # A rate is promised where clocks agree, and nothing holds an attempt up after its turn.
    is_timely = "pause" not in faults
    apart_ms = SYNCED_MS if is_timely else electorate.CLOCKS_APART_MS
    with patch.object(electorate, "CLOCKS_APART_MS", apart_ms):
        mesh = LocalMesh(peers=rng.choice((3, 4, 5)), agents=agent, seed=seed)
    with mesh:
        mesh.run(3)  # until all shards are on three disks
        clients = [mesh.connect(peer) for peer in mesh.peers]

        def anywhere(**options):
            return rng.choice(clients).options(**options)

        first = anywhere().schedule(f"*/{EVERY_S} * * * * *", tick, missed="all")["next"]
        budget = {"tokens": BUDGET}
        top = anywhere(budget=budget).submit(run)
        shared = [
            anywhere(budget=budget, principal="acme").submit(
                rng.choice((think, priced)), payer="acme", used=rng.randint(20, MOST)
            )
            for _ in range(14)
        ]
        fetches = [anywhere().submit(fetch) for _ in range(9)]
        squares = [anywhere(delay=rng.uniform(0, 6)).submit(square, number=n % 2) for n in range(6)]
        written = anywhere().submit(write)
        parts = written.parts()
        read = [next(parts)]
        strike(mesh, rng, faults)

        try:
            for part in parts:
                read = [] if isinstance(part, Restart) else [*read, part]
            assert read == written.result()
        except TaskFailed:
            pass  # judged below
        for handle in (top, *shared, *fetches, *squares, written):
            error = handle.outcome().error
            # Two kills soon after a task began are held against it.
            assert error is None or error.kind in ("BudgetExceeded", "PoisonTask"), error
        assert all(each.outcome().value in (n % 2, None) for n, each in enumerate(squares))
        mesh.run(8)
        mesh.client.unschedule("tick")
        mesh.run(2)
        did = defaultdict(list)
        for line in mesh.logs:
            did[line.text].append(line)
        judge_budgets(mesh, did["billed"], top)
        if is_timely:
            times = [line.at for line in did["fetched"]]
            assert all(b - a >= WINDOW_S for a, b in zip(times, times[RATE:], strict=False)), times
        ticks = [task for task in mesh.client.tasks(limit=1000) if task["skill"] == "tick@1"]
        fired = sorted(int(task["key"].split("/")[2]) for task in ticks)
        assert len(fired) > 3
        assert fired == [first + EVERY_S * n for n in range(len(fired))]
        for task, count in Counter(line.task for line in did["fired"]).items():
            assert count == 1 or count <= mesh.client.task(task)["attempts"]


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


def judge_budgets(mesh, bills, top):
    billed = Counter()
    for line in bills:
        billed[line.fields["payer"]] += line.fields["used"]
    told = mesh.client.budget("acme")
    counted = {
        "run": mesh.client.task(top.id)["spent"]["tokens"],
        "acme": told["spent"]["tokens"] + told["reserved"]["tokens"],
    }
    for payer, count in counted.items():
        assert 0 < billed[payer] <= count <= BUDGET, (payer, billed, counted)


if __name__ == "__main__":
    begin, count = map(int, sys.argv[1:])
    failed = 0
    for seed in range(begin, begin + count):
        try:
            play(seed)
        except Exception as error:  # noqa: BLE001  # told, and the sweep goes on
            failed += 1
            where = traceback.extract_tb(error.__traceback__)[1].line
            print(f"seed {seed}: {error!r} in `{where}`", flush=True)
        if (seed - begin + 1) % 100 == 0 or seed == begin + count - 1:
            print(f"{seed - begin + 1} of {count} seeds, {failed} failed", flush=True)
    sys.exit(failed > 0)
