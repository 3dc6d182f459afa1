"""Starts Restate's cluster and the pipeline's service, and is their client.

A Python with restate-sdk, hypercorn and aiohttp runs this. Its arguments are the folder of the
harness, which knows how to start the cluster, and a folder for the data.
"""

import asyncio
import importlib
import os
import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import aiohttp
from load import Check, Load, expect, incident


async def pipeline(session: aiohttp.ClientSession, workflow: str, number: int) -> Check:
    text, verdict = incident(number)
    async with session.post(f"/{workflow}/{number}/run", json=text) as answer:
        expect(await answer.json(), "done")

    async def check() -> None:
        async with session.get(f"/{workflow}/{number}/verdict") as answer:
            expect(await answer.json(), verdict)

    return check


async def serve(port: str) -> None:
    async with aiohttp.ClientSession(f"http://127.0.0.1:{port}") as session:
        await Load({it: partial(pipeline, session, it) for it in ("Services", "Inline")}).serve()


def main(harness: str, folder: str) -> None:
    """Serve until the driver kills this process and its descendants."""
    sys.path.append(f"{harness}/durable")
    os.environ["BENCH_SYSTEM"] = "restate-cluster"
    cluster = importlib.import_module("restate_flows")
    with ExitStack() as stack:
        ports, stop = cluster.infra(folder)
        stack.callback(stop)
        port, program = cluster.free_port(), Path(__file__).with_name("restate_pipeline.py")
        stack.callback(
            subprocess.Popen([sys.executable, program, str(port)], stdout=sys.stderr).kill
        )

        def ask(server: str, *request: object) -> None:
            cluster.patiently(lambda: cluster.ask(cluster.connect(ports[server]), *request))

        ask("BENCH_RESTATE_ADMIN", "POST", "/deployments", {"uri": f"http://127.0.0.1:{port}"})
        ask("BENCH_RESTATE_INGRESS", "POST", "/Jurors/judge", {"fix": "none"})
        asyncio.run(serve(ports["BENCH_RESTATE_INGRESS"]))


if __name__ == "__main__":
    main(*sys.argv[1:])
