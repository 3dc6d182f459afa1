"""Compares the market with other routers of real models. See docs/benchmarks.md."""

import argparse
import subprocess
import sys
from functools import partial
from pathlib import Path
from statistics import fmean, stdev

from tests.benchmarks.market import answers, routers
from tests.benchmarks.market.chart import chart
from tests.benchmarks.market.competing import market
from tests.benchmarks.market.labelled import Labelled, read_tasks
from tests.benchmarks.market.ranked import ranked
from tests.benchmarks.market.trial import USD_PER_SECOND, Answers, Routing, Trial

MARKET, BANDIT, HINDSIGHT = "market", "central bandit", "best routing in hindsight"
TUNING_SEEDS = range(1000, 1030)


def main() -> None:
    """See the module."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.market", description=__doc__)
    parser.add_argument("folder", type=Path, help="holds the data sets, and the cache of answers")
    parser.add_argument("--python", default=sys.executable, help="one with torch and transformers")
    parser.add_argument("--seeds", type=int, default=8, help="how many orders of the tasks")
    parser.add_argument("--tuning", action="store_true", help="use only the tuning tasks")
    parser.add_argument("--without-peers", action="store_true", help="run only the ranking")
    parser.add_argument("--chart", type=Path, help="the SVG file to write")
    options = parser.parse_args()
    if options.seeds < 2:
        parser.error("--seeds must be at least 2, so that the spread is known")
    try:
        tuning, reported = read_tasks(options.folder)
    except FileNotFoundError as error:
        parser.error(f"{error.filename} is missing: docs/benchmarks.md says where to get it")
    if answers.missing(options.folder):
        subprocess.run([options.python, "-m", answers.__name__, options.folder], check=True)
    known, tasks = answers.cached(options.folder), tuning if options.tuning else reported
    _print_models(tasks, known)
    bandit = routers.best_bandit([Trial(tuning, tuning, known, seed) for seed in TUNING_SEEDS])
    print(f"The best bandit on the tuning tasks is {bandit}.\n", flush=True)
    trials = [Trial(tasks, tuning, known, seed) for seed in range(1, options.seeds + 1)]
    route = ranked if options.without_peers else market
    every = {
        MARKET: route,
        "market, default settings": partial(route, states_worth=False),
        BANDIT: routers.BANDITS[bandit],
        HINDSIGHT: routers.hindsight,
        "largest model": routers.largest,
        "round robin": routers.round_robin,
    }
    routings = {name: [router(trial) for trial in trials] for name, router in every.items()}
    _print_routers(trials, routings)
    if options.chart:
        options.chart.write_text(chart(trials, routings, HINDSIGHT))


def _print_models(tasks: list[Labelled], known: Answers) -> None:
    kinds = sorted({task.kind for task in tasks})
    print(f"| Agent | {' | '.join(kinds)} |\n|---{'|---' * len(kinds)}|")
    for agent in answers.MODELS:
        cells = []
        for kind in kinds:
            given = [(task, known[agent, task.id]) for task in tasks if task.kind == kind]
            right = fmean(task.is_right(answer.text) for task, answer in given)
            usd = fmean(answer.seconds for _, answer in given) * USD_PER_SECOND
            cells.append(f"{100 * right:.0f} %, ${1000 * usd:.2f}")
        print(f"| {agent} | {' | '.join(cells)} |")
    print()


def _print_routers(trials: list[Trial], routings: dict[str, list[Routing]]) -> None:
    totals = {name: list(map(Trial.totals, trials, each)) for name, each in routings.items()}
    print("| Router | Right | Models | With errors | Over the bandit | Over hindsight |")
    print("|---|---|---|---|---|---|")
    for name, each in totals.items():
        accuracy, usd, total = map(fmean, zip(*each, strict=True))
        error = stdev(it.total_usd for it in each) / len(each) ** 0.5
        over = [total / fmean(it.total_usd for it in totals[to]) - 1 for to in (BANDIT, HINDSIGHT)]
        print(
            f"| {name} | {100 * accuracy:.1f} % | ${1000 * usd:.2f} | ${1000 * total:.2f} ± "
            f"{1000 * error:.2f} | {100 * over[0]:+.1f} % | {100 * over[1]:+.1f} % |"
        )


if __name__ == "__main__":
    main()
