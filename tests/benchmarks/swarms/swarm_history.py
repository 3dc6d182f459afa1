"""What a chain of the README's swarm costs in a mesh that has ten times the history of another.

The two meshes take turns, so that a change in the machine's speed affects both. The measured chains
add to each history, so the ratio of ten holds half-way through the rounds.
"""

from collections.abc import Iterator

from tests.benchmarks.figures import Figure
from tests.benchmarks.swarms.driver import IN_FLIGHT, driven_mesh, medians

TIMES = 10


def run(chains: int = 400, rounds: int = 3) -> Iterator[Figure]:
    """Yield the figures of the longer history, beside those of a history of so many chains."""
    with driven_mesh(warm_up_s=0) as (short, _), driven_mesh(warm_up_s=0) as (long, _):
        for driver, history in ((long, TIMES * chains), (short, chains)):
            driver.turn("swarm", IN_FLIGHT, least=history - chains // 2)
        turns = {long: [], short: []}
        for number in range(rounds):
            for driver in reversed(turns) if number % 2 else turns:
                turns[driver].append(driver.turn("swarm", IN_FLIGHT, least=chains // rounds))
    more, less = map(medians, turns.values())
    for name, field, unit in (
        ("chains, 50 in flight", "rate", "/s"),
        ("processor time for a chain", "processor_ms", "ms"),
        ("written to disk for a chain", "written_kb", "kB"),
    ):
        others = {f"after {chains:,}": getattr(less, field)}
        yield Figure(f"after {TIMES * chains:,}: {name}", getattr(more, field), unit, others=others)
