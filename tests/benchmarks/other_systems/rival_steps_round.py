"""One system's turn in `rival_steps`. Its own Python runs this, with the harness on the path."""

import importlib
import json
import os
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from uuid import uuid4

import durable
import keyed


def step_rate(system, workflows, steps, callers):
    with ThreadPoolExecutor(callers) as pool:
        began = time.perf_counter()
        list(pool.map(lambda _: system.flow(uuid4().hex, steps), range(workflows)))
        return workflows * steps / (time.perf_counter() - began)


def call_rate(system, calls, keys, callers):
    prefix = uuid4().hex
    result = keyed.calls(system, [f"{prefix}-{n % keys}" for n in range(calls)], callers)
    if not result["right"]:
        raise RuntimeError("a counter gave a count twice, or skipped one")
    return result["calls_per_s"]


def measure(workflows, actors):
    """Start the system afresh, warm it up, and return the rate of each workload."""
    adapter = importlib.import_module(durable.SYSTEMS[os.environ["BENCH_SYSTEM"]])
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        os.environ["BENCH_STEPS"] = f"{folder}/steps"
        if hasattr(adapter, "infra"):
            environment, stop = adapter.infra(folder)
            stack.callback(stop)
            os.environ.update(environment)
        system = stack.enter_context(closing(adapter.System(folder)))
        step_rate(system, 1, 200, 1)
        rates = {name: step_rate(system, *sizes) for name, sizes in workflows.items()}
        call_rate(system, 20, 1, 1)
        return rates | {name: call_rate(system, *sizes) for name, sizes in actors.items()}


if __name__ == "__main__":
    print(json.dumps(measure(*json.loads(sys.argv[1]))))
