"""Reads the whole index in order to find damage that would hide entries from searches.

SQLite's pages have no checksums. But keys and fields are stored twice, in a table and in its index,
values have checksums, and FTS5 knows how many words it was given.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

from mesh.runtime.local_server.search.contents import STORED, restored
from mesh.runtime.local_server.search.tables import Damaged, is_disk_fault, select

VALUES_AT_ONCE = 256


def scrub(path: Path) -> None:
    """Checks a snapshot of an index, which another thread may use meanwhile.

    Raises:
        Damaged: Its parts disagree.
    """
    try:
        with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)) as db:
            db.executescript(
                "pragma cell_size_check = on; pragma temp_store = memory; "
                "create virtual table temp.terms using fts5vocab(main, words, row); begin"
            )
            _check_tables(db)
            _check_values(db)
            _check_words(db)
    except (sqlite3.Error, TypeError, ValueError) as error:
        if not is_disk_fault(error):  # Whoever uses the index reports those.
            raise Damaged(repr(error)[:200]) from error


def _check_tables(db: sqlite3.Connection) -> None:
    # One by one, because some versions cannot check a virtual table on a read-only connection.
    for table in ("keys", "contents", "fields", "words_data", "words_idx", "words_docsize"):
        (verdict,) = db.execute(f"pragma integrity_check({table})").fetchone()
        if verdict != "ok":
            raise Damaged(verdict[:200])


def _check_values(db: sqlite3.Connection) -> None:
    rows = "(select id from keys where id > ? order by id limit ?) left join contents c using (id)"
    last = 0
    while values := select(db, f"json_array(id, {STORED})", rows, (last, VALUES_AT_ONCE)):
        for id, *stored in values:
            restored(*stored)
            last = max(last, id)


def _check_words(db: sqlite3.Connection) -> None:
    totals, *found = db.execute(
        "select (select block from words_data where id = 1), "
        "(select count(*) from words_docsize), (select coalesce(sum(cnt), 0) from terms)"
    ).fetchone()
    if found != (_varints(totals) or [0, 0]):
        raise Damaged("words are missing")


def _varints(record: bytes) -> list[int]:
    """Decodes FTS5's "averages record": the number of texts, and that of all their words."""
    numbers, number = [], 0
    for byte in record:
        number = number << 7 | byte & 0x7F
        if byte < 0x80:
            numbers.append(number)
            number = 0
    return numbers
