"""Searches of many documents on real peers, as a client sees them, optionally beside LanceDB."""

import json
import subprocess
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import psutil

from mesh import Client, Edits
from mesh.client import Refused
from mesh.storage.folder import MeshFolder
from tests.benchmarks.data import search_corpus
from tests.benchmarks.figures import Figure, local_mesh, median, mesh

BATCH = 100


def run(documents: int = 30_000, peers: int = 3, lancedb: Path | None = None) -> Iterator[Figure]:
    """`lancedb` is a Python that has that package."""
    with local_mesh(peers) as (folder, up):
        places = MeshFolder.open(folder).peers()
        peer = psutil.Process(up["peers"][0]["pid"])
        with Client(address=places[0].socket) as client:
            corpus = search_corpus.documents(documents)
            while batch := list(islice(corpus, BATCH)):
                edits = Edits()
                for key, value, vector in batch:
                    edits.put(key, value, embedding=vector.tobytes())
                client.board.write(edits)
            waited_s = sum(_until_found_s(place.socket, key) for place in places)
            yield Figure("from the last write until all peers have indexed it", waited_s, "s")

            def keys(vector, **more):
                return [each.key for each in client.board.search(vector, 10, "docs/", **more)]

            searches = (
                lambda vector, _: keys(vector),
                lambda vector, _: keys(vector, where={"team": 7}),
                lambda vector, text: keys(vector, text=text),
            )
            ours = search_corpus.measure(
                searches, lambda: sum(peer.cpu_times()[:2]) + time.process_time()
            )
            yield from _figures("mesh", ours)
            times = []
            for _ in range(search_corpus.QUERIES):
                client.board.put(key, {**value, "turn": len(times)}, embedding=vector)
                began = time.perf_counter()
                assert keys(vector)[0] == key
                times.append(1000 * (time.perf_counter() - began))
            yield Figure("mesh: plain, just after a write", median(times), "ms")
        used = peer.memory_info()
        yield Figure("private memory", (used.rss - getattr(used, "shared", 0)) / 1e6, "MB")
        size = sum(file.stat().st_size for file in folder.glob("peers/peer-1/search/*"))
        yield Figure("the index on disk", size / 1e6, "MB")
        peer.kill()
        time.sleep(1)
        mesh("up", "--detach", folder=folder)
        waited_s = _until_found_s(places[0].socket, key)
        yield Figure("the first search after kill -9 and a restart", waited_s, "s")
    if lancedb is not None:
        command = [lancedb, "-m", "tests.benchmarks.other_systems.lancedb_search", str(documents)]
        theirs = json.loads(subprocess.check_output(command))
        yield from _figures("LanceDB", theirs)
        for kind in search_corpus.KINDS[:2]:
            same = sum(a == b for a, b in zip(ours[kind][2], theirs[kind][2], strict=True))
            yield Figure(f"the same top ten, {kind}", same, f"of {search_corpus.QUERIES}")


def _figures(system: str, measured: dict) -> Iterator[Figure]:
    for kind, (seconds, processor_s, _) in measured.items():
        note = f"{1000 * processor_s:.1f} ms of processor time"
        yield Figure(f"{system}: {kind}", 1000 * seconds, "ms", note=note)


def _until_found_s(socket: Path, key: str) -> float:
    began = time.monotonic()
    with Client(address=socket) as client:
        while True:
            try:
                if client.board.search(prefix=key, where={}):
                    return time.monotonic() - began
            except Refused as error:
                if error.kind != "Busy":
                    raise
            time.sleep(0.1)
