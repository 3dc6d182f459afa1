"""Draws programs from a seed, and shrinks one that breaks a rule."""

from contextlib import suppress
from random import Random

from hypothesis import HealthCheck, Phase, find, settings
from hypothesis.errors import NoSuchExample

from tests.support.swarms.judge import judge
from tests.support.swarms.playing import play
from tests.support.swarms.programs import programs


def verdict_on(program):
    """Return the broken rules. An error of the mesh, or one of its own checkers, counts as one."""
    try:
        return judge(play(program))
    except Exception as error:  # noqa: BLE001  # It is reported, with the program that raises it.
        return {type(error).__name__: str(error)}


def search(is_failure, seed, count, *, has_faults, without=frozenset()):
    """Return the smallest failure that can be made of the first among so many programs, or None."""
    limits = settings(
        max_examples=count, deadline=None, database=None, phases=(Phase.generate, Phase.shrink),
        suppress_health_check=list(HealthCheck),
    )  # fmt: skip
    drawn = programs(has_faults=has_faults, without=without)
    with suppress(NoSuchExample):
        found = find(drawn, is_failure, settings=limits, random=Random(seed))
        return _with_fewest_reactions(found, is_failure)
    return None


def _with_fewest_reactions(program, is_failure):
    """Drop the reactions that a failure does not need. Hypothesis misses those before the last."""
    for at in reversed(range(len(program.reactions))):
        others = program.reactions[:at] + program.reactions[at + 1 :]
        if others and is_failure(smaller := program._replace(reactions=others)):
            program = smaller
    return program


def source_of(program):
    """Return a script that runs a program again."""
    return (
        "from tests.support.swarms.playing import check\n"
        "from tests.support.swarms.programs import Batch, Edit, Fault, Join, Program, Reaction\n"
        "from tests.support.swarms.programs import Sale, Shop\n\n"
        f"check({program})\n"
    )
