"""Opens DuckDB so that it never downloads or loads an extension."""

import glob
from pathlib import Path

import duckdb


def connect(scratch: Path) -> duckdb.DuckDBPyConnection:
    """Return a database in memory, which spills into the folder `scratch`."""
    database = duckdb.connect(
        config={
            "autoinstall_known_extensions": False,
            "autoload_known_extensions": False,
            "python_enable_replacements": False,
            "temp_directory": str(scratch / "spilled"),
        }
    )
    database.execute("SET TimeZone = 'UTC'")
    return database


def literal(text: str) -> str:
    """Return text as an SQL literal, for the statements that take no parameters."""
    return "'" + text.replace("'", "''") + "'"


def file_literal(path: Path) -> str:
    """Return a path to read as an SQL literal. DuckDB would take ``*`` or ``[`` as a pattern."""
    return literal(glob.escape(str(path)))
