"""Guards taken out one at a time: ``make mutants``. A sweep must notice each.

A mutant changes one guard of the protocols, the core or the replay code, in this process only. A
mutant that survives means that no scenario meets what its guard is for, or that
no checker sees what then goes wrong.
"""

import argparse
import multiprocessing
import time
from collections.abc import Iterator

from simulations.mutants.actors import ACTOR_MUTANTS
from simulations.mutants.board import BOARD_MUTANTS
from simulations.mutants.history import HISTORY_MUTANTS
from simulations.mutants.limits import LIMIT_MUTANTS
from simulations.mutants.machines import MACHINE_MUTANTS
from simulations.mutants.partitions import PARTITION_MUTANTS
from simulations.mutants.patches import Mutant
from simulations.mutants.replay import REPLAY_MUTANTS
from simulations.mutants.replication import REPLICATION_MUTANTS
from simulations.mutants.runs import RUN_MUTANTS
from simulations.mutants.voting import VOTING_MUTANTS
from simulations.outcome import prepare
from simulations.plan import draw
from simulations.scenario import SCENARIOS

SCORE_LEAST = 0.95
"""The share of guards whose absence a sweep has to notice."""

MUTANTS = (
    *MACHINE_MUTANTS,
    *BOARD_MUTANTS,
    *VOTING_MUTANTS,
    *RUN_MUTANTS,
    *REPLAY_MUTANTS,
    *PARTITION_MUTANTS,
    *REPLICATION_MUTANTS,
    *HISTORY_MUTANTS,
    *ACTOR_MUTANTS,
    *LIMIT_MUTANTS,
)


def attempt(mutant: Mutant, seeds: int) -> tuple[str, str]:
    """Sweeps with a guard taken out: what noticed it, or two empty texts."""
    with mutant.make():
        for seed in range(seeds):
            for name in mutant.scenarios:
                try:
                    prepare(draw(SCENARIOS[name], seed)).execute()
                except Exception as error:  # noqa: BLE001 - any failure is what is wanted
                    return f"{name} seed {seed}", f"{type(error).__name__}: {error}"[:160]
    return "", ""


def _work(index_and_seeds: tuple[int, int]) -> tuple[int, str, str, float]:
    index, seeds = index_and_seeds
    begun = time.process_time()
    where, how = attempt(MUTANTS[index], seeds)
    return index, where, how, time.process_time() - begun


def outcomes(chosen: list[int], seeds: int, jobs: int) -> Iterator[tuple[int, str, str, float]]:
    """Tries mutants, each in a process of its own."""
    context = multiprocessing.get_context("spawn")
    with context.Pool(jobs, maxtasksperchild=1) as pool:
        yield from pool.imap(_work, [(index, seeds) for index in chosen])


def main() -> int:
    """See the module; the exit status is 1 where the score is below `SCORE_LEAST`."""
    parser = argparse.ArgumentParser(prog="python -m simulations.mutants", description=__doc__)
    parser.add_argument("words", nargs="*", help="only mutants with one of these in their name")
    parser.add_argument("--seeds", type=int, default=24)
    parser.add_argument("--jobs", type=int, default=1)
    options = parser.parse_args()
    chosen = [
        index
        for index, mutant in enumerate(MUTANTS)
        if not options.words or any(word in mutant.name for word in options.words)
    ]
    killed = 0
    for index, where, how, seconds in outcomes(chosen, options.seeds, options.jobs):
        killed += bool(where)
        verdict = f"killed by {where}: {how}" if where else "SURVIVED"
        print(f"{seconds:6.1f} s  {MUTANTS[index].name}: {verdict}", flush=True)
    score = killed / max(1, len(chosen))
    print(f"mutation score: {killed} of {len(chosen)} guards noticed ({score:.0%})")
    return 0 if chosen and score >= SCORE_LEAST else 1
