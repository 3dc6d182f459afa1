"""Runs a query over the archived and the live runs, in which each run appears once.

The archive's last files say where the mesh has to be read from, so only what is not archived yet is
fetched. A run has several rows if it was redriven, if it ended while it was being read, or if a
recovery made it end again. The view `runs` keeps the newest.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import duckdb

from mesh.archive.database import connect, file_literal, literal
from mesh.archive.errors import InvalidQuery
from mesh.archive.files import FOLDERS, Archive
from mesh.archive.live import LiveRuns
from mesh.archive.positions import Position
from mesh.archive.rows import RowFile

FETCHED_AT_ONCE = 1024
_VIEWS = """
CREATE VIEW parts.ends AS
    SELECT *, 0 AS round FROM parts.runs UNION ALL BY NAME SELECT *, 1 AS round FROM parts.redriven;
CREATE VIEW parts.open AS
    SELECT *, 2 AS round FROM parts.unfinished u ANTI JOIN parts.ends e
    ON u.task = e.task AND u.accepted = e.accepted AND u.redriven IS NOT DISTINCT FROM e.redriven;
CREATE VIEW parts.every AS FROM parts.ends UNION ALL BY NAME FROM parts.open;
CREATE VIEW parts.repeated AS
    SELECT task, accepted, max((round, number)) AS newest FROM parts.every
    GROUP BY ALL HAVING count(*) > 1;
CREATE VIEW runs AS
    SELECT a.* EXCLUDE (round) FROM parts.every a LEFT JOIN parts.repeated r USING (task, accepted)
    WHERE r.newest IS NULL OR r.newest IS NOT DISTINCT FROM (a.round, a.number);
"""


class History:
    """A database with the view `runs`.

    Attributes:
        missed: How many runs the mesh has deleted that the archive does not have.
    """

    def __init__(self, database: duckdb.DuckDBPyConnection, missed: int) -> None:
        self._database = database
        self.missed = missed

    def rows(self, query: str, parameters: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yield the rows of a query that `check_query` has passed, as JSON would have them.

        Raises:
            InvalidQuery: DuckDB has refused it.
        """
        try:
            # Times in zones, decimals and maps need no Python package if DuckDB converts them.
            found = self._database.execute(
                "SELECT to_json(mesh_row) FROM (\n" + _body_of(query) + "\n) mesh_row", parameters
            )
            while page := found.fetchmany(FETCHED_AT_ONCE):
                yield from (json.loads(text) for (text,) in page)
        except duckdb.Error as error:
            raise InvalidQuery(f"the query has failed: {error}") from None


def check_query(query: str) -> None:
    """Check that a query is a single SELECT, before any run is fetched for it.

    Raises:
        InvalidQuery: It is not.
    """
    with TemporaryDirectory(prefix="mesh-history-") as folder, connect(Path(folder)) as database:
        database.execute("SET enable_external_access = false")
        try:
            kinds = [each.type for each in database.extract_statements(query)]
        except duckdb.Error as error:
            raise InvalidQuery(f"the query is not valid: {error}") from None
        if kinds != [duckdb.StatementType.SELECT] and not _is_subquery(database, _body_of(query)):
            text = "the history is read-only: give one SELECT, such as `FROM runs LIMIT 5`"
            raise InvalidQuery(text)


def _is_subquery(database: duckdb.DuckDBPyConnection, body: str) -> bool:
    """Recognise a query with a PIVOT, which DuckDB reports as several statements."""
    text = body.encode()
    if any(text.startswith(b";", at) for at, _ in duckdb.tokenize(body)):
        return False
    try:
        return bool(database.extract_statements(f"FROM (\n{body}\n)"))
    except duckdb.Error:
        return False


def _body_of(query: str) -> str:
    """Return a single statement without the semicolons that end it."""
    text = query.encode()
    tokens = [at for at, kind in duckdb.tokenize(query) if kind.name != "comment"]
    while tokens and text[tokens[-1] :].startswith(b";"):
        text = text[: tokens.pop()]
    return text.decode()


@contextmanager
def opened(
    archive: Archive | None,
    live: LiveRuns | None,
    with_unfinished: bool,
    progress: Callable[[str, int], None],
) -> Iterator[History]:
    """Gather the runs of an archive, of a mesh or of both.

    Args:
        archive: The archive, whose files are downloaded if it is in a bucket.
        live: The runs of the mesh.
        with_unfinished: Whether to list the runs of the mesh that have not ended.
        progress: Called with how many more ``"files"`` or ``"runs"`` have been read.
    """
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(TemporaryDirectory(prefix="mesh-history-"))).resolve()
        database = stack.enter_context(connect(scratch))
        if archive is not None:
            archive.check(None if live is None else live.mesh, scratch)
        # Unfinished runs are read first, so one that ends meanwhile is found in a feed.
        unfinished = RowFile(stack.enter_context((scratch / "unfinished.json").open("wb")))
        for run in live.unfinished() if live is not None and with_unfinished else ():
            unfinished.add(run)
            progress("runs", 1)
        database.execute(
            f"CREATE SCHEMA parts; CREATE VIEW parts.unfinished AS {unfinished.select()}"
        )
        folders, missed = {scratch}, 0
        for feed, name in FOLDERS.items():
            files, position = _archived(archive, feed, scratch, progress)
            rows = RowFile(stack.enter_context((scratch / f"{name}.json").open("wb")))
            missed += position.missed
            if live is not None:
                missed += _read_rest(live, feed, position, rows, progress)
            select = rows.select()
            if files:
                listed = ", ".join(map(file_literal, files))
                # Older files lack the columns that were added later.
                options = "hive_partitioning = 0, union_by_name = 1"
                select += f" UNION ALL BY NAME FROM read_parquet([{listed}], {options})"
                folders.add(files[0].parent)
            database.execute(f"CREATE VIEW parts.{name} AS {select}")
        database.execute(_VIEWS)
        _confine(database, folders)
        yield History(database, missed)


def _archived(
    archive: Archive | None, feed: int, scratch: Path, progress: Callable[[str, int], None]
) -> tuple[list[Path], Position]:
    if archive is None:
        return [], Position()
    files = []
    for name in archive.names(feed):
        files.append(archive.local(name, scratch))
        progress("files", 1)
    return files, archive.position_in(files[-1], scratch) if files else Position()


def _read_rest(
    live: LiveRuns, feed: int, start: Position, rows: RowFile, progress: Callable[[str, int], None]
) -> int:
    """Read the runs of a feed that are not archived, and return how many the mesh has deleted."""
    missed = 0
    for partition in live.partitions:
        after, goal = start.reached.get(partition, 0), None
        while goal is None or after < goal:
            page = live.page(partition, feed, after)
            for run in page.runs:
                rows.add(run)
            after, goal, missed = page.reached, goal or page.last, missed + page.missed
            progress("runs", len(page.runs))
    return missed


def _confine(database: duckdb.DuckDBPyConnection, folders: set[Path]) -> None:
    """Let a query read nothing but these folders, which also rules out any download."""
    # DuckDB checks the pattern that stands for a file, and then the file.
    allowed = ", ".join(f"{literal(str(each))}, {file_literal(each)}" for each in sorted(folders))
    database.execute(
        f"SET allowed_directories = [{allowed}]; SET enable_external_access = false; "
        "SET lock_configuration = true"
    )
