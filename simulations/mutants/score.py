"""Guards taken out one at a time: ``make mutants``. A sweep must notice each.

A mutant changes one guard of the protocols, the core or the replay code, in this process only. A
mutant that survives means that no scenario meets what its guard is for, or that
no checker sees what then goes wrong.

Only a checker or an assertion kills a mutant, and only in a run that passes without the mutant.
After any other error the mutant counts as broken, because a patch that no longer fits the code
raises errors too.
"""

import argparse
import multiprocessing
import re
import time
from collections.abc import Iterator
from functools import cache
from typing import Literal, NamedTuple

from mesh.core.admission import described
from simulations.mutants.actors import ACTOR_MUTANTS
from simulations.mutants.board import BOARD_MUTANTS
from simulations.mutants.chains import CHAIN_MUTANTS
from simulations.mutants.history import HISTORY_MUTANTS
from simulations.mutants.limits import LIMIT_MUTANTS
from simulations.mutants.machines import MACHINE_MUTANTS
from simulations.mutants.partitions import PARTITION_MUTANTS
from simulations.mutants.patches import Mutant
from simulations.mutants.reactions import REACTION_MUTANTS
from simulations.mutants.replay import REPLAY_MUTANTS
from simulations.mutants.replication import REPLICATION_MUTANTS
from simulations.mutants.runs import RUN_MUTANTS
from simulations.mutants.voting import VOTING_MUTANTS
from simulations.outcome import execute, prepare
from simulations.plan import draw
from simulations.scenario import SCENARIOS

SCORE_LEAST = 0.95
"""The share of guards whose absence a sweep has to notice."""
_CRASH = re.compile(r"(no-remote-assertion|no-internal-error): (?!.*: (AssertionError|Violation):)")
"""How checkers report an exception that a core or a handler has caught, other than an assertion."""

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
    *REACTION_MUTANTS,
    *CHAIN_MUTANTS,
)


class Trial(NamedTuple):
    """What became of a mutant, in which scenario and seed, and with which error."""

    verdict: Literal["killed", "SURVIVED", "BROKEN"]
    run: tuple[str, int] | None = None
    error: str = ""

    def __str__(self) -> str:
        """Return the trial as one line."""
        where = f" in {self.run[0]} seed {self.run[1]}" if self.run else ""
        return f"{self.verdict}{where}: {self.error[:240]}" if self.error else self.verdict


def attempt(mutant: Mutant, seeds: int) -> Trial:
    """Sweep with a guard taken out, until a run fails."""
    run = None
    try:
        with mutant.make():
            for run in [(name, seed) for seed in range(seeds) for name in mutant.scenarios]:
                prepare(draw(SCENARIOS[run[0]], run[1])).execute()
    except Exception as error:  # noqa: BLE001 - it is part of the verdict
        is_kill = run and isinstance(error, AssertionError) and not _CRASH.match(str(error))
        return Trial("killed" if is_kill else "BROKEN", run, described(error))
    return Trial("SURVIVED")


@cache
def _fails_unchanged(name: str, seed: int) -> bool:
    return execute(draw(SCENARIOS[name], seed)).failure is not None


def confirmed(trial: Trial) -> Trial:
    """Reject a kill by a run that also fails with every guard in place."""
    if trial.verdict == "killed" and trial.run and _fails_unchanged(*trial.run):
        return Trial("BROKEN", trial.run, "this run also fails without the mutant")
    return trial


def _work(index_and_seeds: tuple[int, int]) -> tuple[int, Trial, float]:
    index, seeds = index_and_seeds
    begun = time.process_time()
    return index, attempt(MUTANTS[index], seeds), time.process_time() - begun


def outcomes(chosen: list[int], seeds: int, jobs: int) -> Iterator[tuple[int, Trial, float]]:
    """Tries mutants, each in a process of its own."""
    context = multiprocessing.get_context("spawn")
    with context.Pool(jobs, maxtasksperchild=1) as pool:
        yield from pool.imap(_work, [(index, seeds) for index in chosen])


def main() -> int:
    """See the module; the exit status is 1 if the score is too low, or a mutant is broken."""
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
    verdicts: list[str] = []
    for index, found, seconds in outcomes(chosen, options.seeds, options.jobs):
        trial = confirmed(found)
        verdicts.append(trial.verdict)
        print(f"{seconds:6.1f} s  {MUTANTS[index].name}: {trial}", flush=True)
    killed, broken = verdicts.count("killed"), verdicts.count("BROKEN")
    score = killed / max(1, len(chosen))
    print(f"mutation score: {killed} of {len(chosen)} guards noticed ({score:.0%})")
    if broken:
        print(f"{broken} broken: check that their patches still fit the code that they replace")
    return 0 if score >= SCORE_LEAST and not broken else 1
