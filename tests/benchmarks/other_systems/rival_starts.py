"""The time until eight new peers take work, in turns with eight new workers of JetStream."""

import subprocess
import tempfile
import time
from pathlib import Path

from mesh import Client
from tests.benchmarks.figures import Figure, local_mesh, median
from tests.benchmarks.other_systems import installation

WORKERS = 8
AGENT = """
from mesh import Agent

agent = Agent("starter")

@agent.skill
def hello() -> None:
    pass
"""
PORT = 4222
"""It is free, because the benchmark has a network namespace of its own."""


def run(rounds: int = 5) -> list[Figure]:
    """Return the medians of so many rounds, after one round that compiles the modules."""
    version = subprocess.check_output([installation.nats_server(), "--version"], text=True)
    times = []
    for _ in range(rounds + 1):
        with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as folder:
            times.append((_peers(Path(folder)), _jetstream(folder)))
    ours, theirs = map(median, zip(*times[1:], strict=True))
    others = {f"NATS JetStream {version.split()[-1].removeprefix('v')}": theirs}
    return [Figure(f"{WORKERS} workers usable", ours, "s", "<= 2 x JetStream", others=others)]


def _peers(scratch: Path) -> float:
    agent = scratch / "starter.py"
    agent.write_text(AGENT)
    began = time.monotonic()
    with local_mesh(WORKERS, [str(agent)]) as (folder, up), Client(dir=folder) as client:
        for handle in [client.options(to=it["name"]).submit("hello") for it in up["peers"]]:
            handle.result(60)
        return time.monotonic() - began


def _jetstream(scratch: str) -> float:
    serve = [installation.nats_server(), "-a", "127.0.0.1", "-p", str(PORT), "-js", "-sd", scratch]
    start = [installation.python(), "-P", Path(__file__).with_name("jetstream_workers.py")]
    with subprocess.Popen(serve, stderr=subprocess.DEVNULL) as server:
        try:
            return float(subprocess.check_output([*start, f"127.0.0.1:{PORT}", str(WORKERS)]))
        finally:
            server.kill()
