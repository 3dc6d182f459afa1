"""The README's swarm and plainer work on four real peers, in turns with another installation.

Both meshes run all the time, and one is idle while the other is measured. Processor time is that of
the peers, their workers and the client.
"""

import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from tests.benchmarks.figures import Figure
from tests.benchmarks.swarms.driver import IN_FLIGHT, Driver, Turn, driven_mesh, medians
from tests.benchmarks.swarms.load import MAPPED, WORKFLOWS
from tests.benchmarks.swarms.usage import database_bytes

LOADS = {
    "alone": ("swarm", 1, 0.5),
    "many": ("swarm", IN_FLIGHT, 1),
    "budgeted": ("budgeted", IN_FLIGHT, 1),
    "hops": ("hops", IN_FLIGHT, 0.5),
    "steps": ("steps", 10, 0.3),
    "actor": ("actor", 8, 0.3),
    "mapped": ("mapped", 1, 0.3),
}
"""The operation, its callers, and the share of a turn's seconds in which they start new ones."""
STORED_S = 5
"""By then, ended tasks have been paged out and the blackboard has written its rows."""


def run(beside: Path | None = None, rounds: int = 3, turn: float = 5) -> Iterator[Figure]:
    """Yield the medians of so many rounds. The installations alternate in going first."""
    pythons = [sys.executable, *([str(beside.resolve() / ".venv/bin/python")] if beside else [])]
    with ExitStack() as stack:
        meshes = dict(stack.enter_context(driven_mesh(python)) for python in pythons)
        turns: dict[Driver, dict[str, list[Turn]]] = {each: defaultdict(list) for each in meshes}

        def take_turns(*names: str) -> None:
            for number in range(rounds):
                for name in names:
                    operation, callers, share = LOADS[name]
                    for driver in reversed(meshes) if number % 2 else meshes:
                        turns[driver][name].append(driver.turn(operation, callers, share * turn))
                    rates = [f"{each[name][-1].rate:.1f}/s" for each in turns.values()]
                    print(f"round {number + 1}, {name}:", *rates, file=sys.stderr)

        def sizes() -> dict[Driver, int]:
            time.sleep(STORED_S)
            return {driver: database_bytes(folder) for driver, folder in meshes.items()}

        before = sizes()
        take_turns("alone", "many")
        grown = {driver: size - before[driver] for driver, size in sizes().items()}
        take_turns("budgeted", "hops")
        take_turns("steps", "actor", "mapped")
    ours, *others = (_rows(turns[driver], grown[driver]) for driver in meshes)
    yield Figure("rounds", rounds, "")
    yield Figure("turn", turn, "s")
    for name, (value, unit) in ours.items():
        yield Figure(name, value, unit, others={"beside": others[0][name][0]} if others else {})


def _rows(turns: dict[str, list[Turn]], grown: int) -> dict[str, tuple[float, str]]:
    alone, many, budgeted, hops, steps, actor, mapped = (medians(turns[name]) for name in LOADS)
    chains = sum(each.operations for each in turns["alone"] + turns["many"])
    return {
        "One chain alone": (alone.median_ms, "ms"),
        "Chains, 50 in flight": (many.rate, "/s"),
        "The same under a token's budget": (budgeted.rate, "/s"),
        "Processor time for a chain, 50 in flight": (many.processor_ms, "ms"),
        "Processor time for five plain hops, 50 in flight": (hops.processor_ms, "ms"),
        "Written to disk for a chain alone": (alone.written_kb, "kB"),
        "Written to disk for a chain, 50 in flight": (many.written_kb, "kB"),
        "Kept in the databases for a chain": (grown / 1000 / chains, "kB"),
        "Steps, ten workflows at a time": (steps.rate * WORKFLOWS["steps"], "/s"),
        "Actor calls over 200 keys, eight callers": (actor.rate, "/s"),
        "Tasks through `map`": (mapped.rate * MAPPED, "/s"),
    }
