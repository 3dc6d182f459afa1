"""A client that answers as a mesh would, and a reader that knows nothing but DuckDB."""

import glob
from pathlib import Path
from typing import Any

import duckdb
import msgspec

from mesh.archive.archiver import Archiver
from mesh.archive.live import LiveRuns
from mesh.archive.passes import Archived
from mesh.client import Refused

PAGE = 2


def run(task: str, **fields: Any) -> dict[str, Any]:
    """Return a run as a peer describes it. `input` and `result` are given as values."""
    values = {k: msgspec.msgpack.encode(fields.pop(k)) for k in ("input", "result") if k in fields}
    plain = {
        "task": task, "skill": "echo@1", "state": "done", "tags": {}, "trace": None, "spent": {},
        "accepted": 1.7e9, "redriven": None, "error": None, "input": b"", "result": b"",
    }  # fmt: skip
    return plain | fields | values


class ScriptedMesh:
    """Two partitions. None in a feed stands for a run that has been deleted."""

    def __init__(self, name: str = "one") -> None:
        self.name = name
        self.feeds: dict[tuple[int, int], list[Any]] = {(p, f): [] for p in (0, 1) for f in (0, 1)}
        self.unfinished: list[dict[str, Any]] = []
        self.away: set[int] = set()
        self.told = 0

    def end(self, *runs: Any, partition: int = 0, feed: int = 0) -> None:
        self.feeds[partition, feed] += [run(it) if isinstance(it, str) else it for it in runs]

    def ask(self, verb: str, asked: Any) -> Any:
        if verb == "history.mesh":
            return {"mesh": self.name, "partitions": 2}
        if verb == "tasks":
            return {"tasks": self.unfinished, "next": None, "unavailable": []}
        if asked["partition"] in self.away:
            raise Refused("Unavailable", "no leader")
        feed = self.feeds[asked["partition"], asked["feed"]]
        runs = [it | {"number": n} for n, it in enumerate(feed, 1) if it and n > asked["after"]]
        runs = runs[:PAGE]
        self.told += len(runs)
        reached = runs[-1]["number"] if runs else len(feed)
        return {"runs": runs, "reached": reached, "last": len(feed)}

    def archive(self, archiver: Archiver, progress: Any = lambda count: None) -> Archived:
        done = Archived()
        archiver.run_pass(LiveRuns(self), done, progress)
        return done


def plainly(folder: Path, columns: str = "task") -> list[Any]:
    """Return these columns of everything in a folder, sorted. A single column is not a tuple."""
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
        query = f"SELECT {columns} FROM read_parquet(?) ORDER BY ALL"
        rows = database.execute(query, [f"{glob.escape(str(folder))}/*"]).fetchall()
    return [row if len(row) > 1 else row[0] for row in rows]
