"""Runs programs under faults here, and without faults in a process with another hash seed.

That process also replays each exported history on a real event loop, so records that one process
has written are compared with the arguments that another one computes.
"""

import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from unittest import mock

from hypothesis import strategies as st

from mesh.testing import replay
from tests.verification.differential.interpreter import RUNS, agent
from tests.verification.differential.judging import judge
from tests.verification.differential.outside import Outside
from tests.verification.differential.programs import PROGRAMS, operations_of
from tests.verification.differential.running import Conditions, run_with_faults, run_without_faults

BATCH = 4
"""Programs that share a mesh, and its faults."""


@st.composite
def cases(draw):
    peers = draw(st.sampled_from((1, 1, 1, 3)))
    outages = draw(st.sampled_from((0, 2))) if peers > 1 else 0
    conditions = Conditions(
        seed=draw(st.integers(0, 2**32 - 1)),
        peers=peers,
        suspends=draw(st.booleans()),
        stumbles=draw(st.booleans()),
        kills=draw(st.sampled_from((0, 2, 4))),
        outages=outages,
        cancels=draw(st.sampled_from((False, False, True))),
        redrives=draw(st.sampled_from((False, True, True))),
        splits=bool(outages) and draw(st.sampled_from((False, False, True))),
    )
    count = draw(st.sampled_from((1, *[BATCH] * 7)))
    return [draw(PROGRAMS) for _ in range(count)], conditions


@contextmanager
def other_process():
    hash_seed = str(hash("another") % 1000 + 1001)
    with (
        mock.patch.dict(os.environ, PYTHONHASHSEED=hash_seed),
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process,
    ):
        assert process.submit(hash, "another").result() != hash("another")
        yield process


def compare(programs, conditions, process):
    """Assert that the programs do the same under these conditions; returns their runs."""
    runs = run_with_faults(programs, conditions)
    loop = ("asyncio", "trio")[conditions.seed % 2]
    replays, references = process.submit(_replay_and_run, runs, loop).result()
    for run, replayed, reference in zip(runs, replays, references, strict=True):
        run.traces += replayed.traces
        run.faults += replayed.faults + [f"a replay did {each}" for each in replayed.effects]
        judge(run, reference, conditions)
    return runs


def _replay_and_run(runs, loop):
    replays = [Outside(run.program, suspends=run.suspends, redrives=run.redrives) for run in runs]
    RUNS.update(enumerate(replays))
    for run in runs:
        has_tasks = any(getattr(each, "tasks", "") for each in operations_of(run.program))
        replay(run.history, agent, loop="asyncio" if has_tasks else loop)
    programs, choices = [run.program for run in runs], [run.choices for run in runs]
    return replays, run_without_faults(programs, choices)
