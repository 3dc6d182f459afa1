"""Search on real text: its quality beside bm25s, and its speed beside tantivy and another release.

    python -m tests.benchmarks real_text --collections FOLDER

`text_collections` says what the folder holds. Quality, and the time at the largest size, are
measured on a peer's index in this process. The rest is measured through a client and a real peer.
Whatever is compared is timed in turns, by the processor time of this process and its peers.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import islice
from pathlib import Path

import numpy as np

from mesh import Edits
from mesh.client import Refused
from mesh.runtime.local_server.search.index import Change, SearchIndex
from mesh.runtime.local_server.search.query import query_of
from mesh.runtime.local_server.search.words import DEFAULT, style_of
from mesh.storage.folder import MeshFolder
from protocols.blackboard.values.crdts import Entry
from protocols.blackboard.values.policies import LANGUAGES
from protocols.identity import PEER_ID_BYTES
from protocols.wire import encode
from tests.benchmarks.data import shared_memory, text_collections
from tests.benchmarks.data.search_corpus import DIMENSIONS
from tests.benchmarks.figures import Figure, local_mesh, median
from tests.benchmarks.other_systems import installation
from tests.benchmarks.other_systems.text_engines import Tantivy

AT_A_PEER, UNRELATED, TAKEN, BATCH, VECTORS = 30_000, 20_000, 4096, 100, 41


def run(
    collections: Path, documents: int = 300_000, beside: Path | None = None
) -> Iterator[Figure]:
    """Yield all figures."""
    reference = "tests.benchmarks.other_systems.bm25s_search"
    command = [installation.python(), "-m", reference, collections]
    yield from quality(collections, json.loads(subprocess.check_output(command)))
    yield from beside_unrelated(collections)
    yield from at_a_peer(collections, beside)
    yield from in_process(collections, documents)


def quality(folder: Path, reference: dict[str, float]) -> Iterator[Figure]:
    """Yield the nDCG@10 of each collection without a policy, and with its language stated."""
    for each in text_collections.collections(folder):
        stated = style_of(None, each.language) if each.language in LANGUAGES else DEFAULT
        scores = {}
        for style in {DEFAULT, stated}:
            with _index() as index:
                _take(index, "docs", each.documents, style)
                scores[style] = each.ndcg(partial(_numbers, index))
        others = {"bm25s": reference[each.name]}
        yield Figure(f"{each.name}: nDCG@10", scores[DEFAULT], "", others=others)
        yield Figure(f"{each.name}: nDCG@10, language stated", scores[stated], "", others=others)


def beside_unrelated(folder: Path) -> Iterator[Figure]:
    """Compare Cranfield alone with the same beside status entries and abstracts with its words."""
    cranfield, _ = text_collections.abstracts(folder)
    with _index() as alone, _index() as crowded:
        for index in (alone, crowded):
            _take(index, "docs", cranfield.documents)
        _take(crowded, "jobs", ["done"] * (UNRELATED // 2))
        _take(crowded, "notes", text_collections.recombined(folder, UNRELATED // 2))
        searches = [partial(_numbers, each) for each in (alone, crowded)]
        without, among = map(cranfield.ndcg, searches)
        yield Figure("unrelated entries: nDCG@10", among, "", others={"alone": without})
        without, among = _in_turns(searches, [text for text, _ in cranfield.questions])
        yield Figure("unrelated entries: time", among, "ms", others={"alone": without})


def at_a_peer(folder: Path, beside: Path | None) -> Iterator[Figure]:
    """Load abstracts with vectors into one peer of each release, and search them."""
    texts, rng = list(text_collections.recombined(folder, AT_A_PEER)), np.random.default_rng(1)
    vectors = [each.tobytes() for each in rng.standard_normal((AT_A_PEER, DIMENSIONS), np.float32)]
    pythons = [sys.executable, *([str(beside / ".venv/bin/python")] if beside else [])]

    def compared(name: str, values: list[float], unit: str) -> Figure:
        others = {"the other release": values[1]} if beside else {}
        return Figure(f"{AT_A_PEER} documents: {name}", values[0], unit, others=others)

    with ExitStack() as opened:
        meshes = [opened.enter_context(local_mesh(1, python=each))[0] for each in pythons]
        places = [MeshFolder.open(each).peer_folder("peer-1") for each in meshes]
        clients = [opened.enter_context(shared_memory.clients(each))[0] for each in meshes]
        boards = [each.board for each in clients]
        peers, seconds = [shared_memory.processes(each)[0] for each in meshes], []
        for mesh, board in zip(meshes, boards, strict=True):
            spent = shared_memory.processor_s(mesh)
            _load(board, texts, vectors)
            seconds.append(shared_memory.processor_s(mesh) - spent)
        yield compared("processor time to load and index", seconds, "s")
        searches = [partial(board.search, prefix="docs/") for board in boards]
        yield compared("search by vector", _in_turns(searches, vectors[:VECTORS], peers), "ms")
        library, board = Tantivy(texts), boards[0]
        for each in text_collections.abstracts(folder):
            searches = [partial(_by_words, board), lambda _: board.get("docs/0"), library.search]
            ours, trip, theirs = _in_turns(
                searches, [text for text, _ in each.questions], peers[:1]
            )
            name = f"{AT_A_PEER} documents: {each.name}, less a round trip"
            yield Figure(name, ours - trip, "ms", others={"tantivy": theirs})
        searches = [partial(_by_words, board) for board in boards]
        questions = [text for text, _ in next(text_collections.abstracts(folder)).questions[::15]]
        yield compared("search by words", _in_turns(searches, questions, peers), "ms")
        memory = [shared_memory.memory_mb([each]) for each in peers]
        yield compared("private memory", memory, "MB")
        sizes = [sum(file.stat().st_size for file in it.search.iterdir()) / 1e6 for it in places]
        yield compared("size of the index", sizes, "MB")


def in_process(folder: Path, count: int) -> Iterator[Figure]:
    """Time the index alone, including the reading of the ten values."""
    with _index() as index:
        _take(index, "docs", text_collections.recombined(folder, count))
        searches = [
            partial(_numbers, index),
            Tantivy(text_collections.recombined(folder, count)).search,
        ]
        for each in text_collections.abstracts(folder):
            ours, theirs = _in_turns(searches, [text for text, _ in each.questions])
            name = f"{count} documents: {each.name}, in process"
            yield Figure(name, ours, "ms", others={"tantivy": theirs})


@contextmanager
def _index() -> Iterator[SearchIndex]:
    with (
        tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as folder,
        closing(SearchIndex(Path(folder, "search"))) as index,
    ):
        index.open()
        yield index


def _take(index: SearchIndex, space: str, texts: Iterable[str], style=DEFAULT) -> None:
    entries = (
        Entry(f"{space}/{number}", "register", encode(text), bytes(PEER_ID_BYTES), 1, 0, 0)
        for number, text in enumerate(texts)
    )
    while changes := [Change(each.key, each, style=style) for each in islice(entries, TAKEN)]:
        index.take(changes)


def _numbers(index: SearchIndex, text: str) -> list[int]:
    with closing(index.snapshot()) as snapshot:
        hits = snapshot.search(query_of({"text": text, "prefix": "docs/"}))
    return [int(each.key.removeprefix("docs/")) for each in hits]


def _by_words(board, text: str) -> None:
    assert board.search(text=text, prefix="docs/")


def _load(board, texts: list[str], vectors: list[bytes]) -> None:
    for start in range(0, len(texts), BATCH):
        edits = Edits()
        for number in range(start, start + BATCH):
            edits.put(f"docs/{number}", {"text": texts[number]}, embedding=vectors[number])
        board.write(edits)
    while True:
        try:
            return _by_words(board, "flow")
        except Refused as error:
            if error.kind != "Busy":
                raise


def _in_turns(searches: list[Callable], queries: list, peers=()) -> list[float]:
    """Return the median milliseconds of each search."""
    # These are Linux's clocks of other processes, which are finer than `cpu_times`.
    clocks = [time.CLOCK_PROCESS_CPUTIME_ID, *(~each.pid << 3 | 2 for each in peers)]

    def now() -> float:
        return sum(map(time.clock_gettime, clocks))

    times: list[list[float]] = [[] for _ in searches]
    for query in queries:
        for search, its in zip(searches, times, strict=True):
            began = now()
            search(query)
            its.append(1000 * (now() - began))
    return [median(each) for each in times]
