"""The columns of a run, and the way of a peer's description of it into DuckDB.

Rows reach DuckDB as lines of JSON whose types are declared. So nothing that a user wrote becomes
part of a statement, and no text is taken for a number or a date.
"""

from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from mesh.archive.database import file_literal, literal
from mesh.definitions.limits import UNITS
from mesh.local.values.json_values import json_bytes
from mesh.local.values.sensitive import MASK
from mesh.runtime.local_server.views.step_masks import StepMasks
from mesh.runtime.local_server.views.step_rows import step_rows
from protocols.identity import text_id
from protocols.tasks.messages import DetailsPage, MarkedValue

TEXT, TIME = "VARCHAR", "TIMESTAMPTZ"
COLUMNS = {
    "task": TEXT,
    "skill": TEXT,
    "version": TEXT,
    "state": TEXT,
    "workflow": "BOOLEAN",
    "parent": TEXT,
    "key": TEXT,
    "principal": TEXT,
    "tags": "MAP(VARCHAR, VARCHAR)",
    "trace": TEXT,
    "accepted": TIME,
    "redriven": TIME,
    "settled": TIME,
    "attempts": "BIGINT",
    "input": TEXT,
    "result": TEXT,
    "error_kind": TEXT,
    "error_message": TEXT,
    **{f"spent_{unit}": "BIGINT" if parts == 1 else "DOUBLE" for unit, parts in UNITS.items()},
    "accepted_by": TEXT,
    "cancelled_by": TEXT,
    "partition": "INTEGER",
    "number": "BIGINT",
    "steps": TEXT,
    "steps_cut": "BOOLEAN",
    "owner": TEXT,
    "own_tokens": "BIGINT",
    "own_usd": "DOUBLE",
    "unpriced": TEXT,
    "own_unpriced": "BIGINT",
}
"""The names and types of the columns. They are a stored format: new ones go at the end."""
_NOTHING_MARKED = StepMasks(())
_steps = msgspec.msgpack.Decoder(DetailsPage)


def row_of(run: dict[str, Any]) -> dict[str, Any]:
    """Return the row of a run from ``history.ends`` or ``tasks``, without sensitive values."""
    masks = _masks_of(run)
    row = {name: run.get(name) for name in COLUMNS}
    row["skill"], _, row["version"] = run["skill"].partition("@")
    row["trace"] = run["trace"] and run["trace"][3:35]
    row |= {f"spent_{unit}": amount for unit, amount in run["spent"].items()}
    line = run.get("ledger", {})
    row["owner"], row["parent"] = line.get("owner"), row["parent"] or line.get("caller")
    row["own_tokens"], row["own_usd"] = line.get("tokens", 0), line.get("usd", 0.0)
    row["unpriced"] = _json_of(run["unpriced"]) if "unpriced" in run else None
    row["own_unpriced"] = sum(run.get("own_unpriced", {}).values())
    for name in ("input", "result"):
        row[name] = _json_of(masks.value(msgspec.Raw(run[name]))) if row[name] else None
    if error := run["error"]:
        row["error_kind"] = error["kind"]
        row["error_message"] = MASK if masks.hides_all else masks.text(error["message"])
    row["steps"], row["steps_cut"] = _steps_of(run) if run.get("step_details") else (None, None)
    return row


def _steps_of(run: dict[str, Any]) -> tuple[str, bool]:
    """Return the JSON of a workflow's steps as `mesh steps` shows them, and whether any lack."""
    page, texts = _steps.decode(run["step_details"]), []
    for step in step_rows(page, text_id)["steps"]:
        step["by"] = run["answered_by"].get(step["place"])
        # The value is converted by itself, so that an odd one does not spoil its whole step.
        value = _json_of(step.pop("value"))
        texts.append(f'{_json_of(step)[:-1]},"value":{value}}}')
    return f"[{','.join(texts)}]", bool(page.left)


def _masks_of(run: dict[str, Any]) -> StepMasks:
    if run.get("input_schema") and not run["input"]:
        return StepMasks(None)  # The input is gone, and the other values may repeat its secrets.
    marked = [
        MarkedValue(run[f"{name}_schema"], msgspec.Raw(run[name]))
        for name in ("input", "result")
        if run.get(f"{name}_schema") and run[name]
    ]
    return StepMasks(marked) if marked else _NOTHING_MARKED


def _json_of(value: Any) -> str:
    try:
        return json_bytes(value).decode()
    except RecursionError:
        return '"[nested too deeply]"'
    except (TypeError, ValueError, OverflowError):
        return json_bytes(repr(value)).decode()


class RowFile:
    """Collects rows in a scratch file.

    Attributes:
        count: How many rows it has.
        size: How many bytes they take.
    """

    def __init__(self, file: BinaryIO) -> None:
        """Take a file that has a name, and is open for writing."""
        self._file = file
        self._longest = self.count = self.size = 0

    def add(self, run: dict[str, Any]) -> None:
        """Add a run as a peer has described it."""
        length = self._file.write(msgspec.json.encode(row_of(run)) + b"\n")
        self._longest = max(self._longest, length)
        self.count += 1
        self.size += length

    def select(self) -> str:
        """Return the query that reads the rows so far."""
        self._file.flush()
        types = ", ".join(
            f"{literal(name)}: {literal('DOUBLE' if kind == TIME else kind)}"
            for name, kind in COLUMNS.items()
        )
        times = ", ".join(
            f"to_timestamp({name}) AS {name}" for name, kind in COLUMNS.items() if kind == TIME
        )
        return (
            f"SELECT * REPLACE ({times}) FROM read_json({file_literal(Path(self._file.name))}, "
            f"columns = {{{types}}}, format = 'newline_delimited', hive_partitioning = false, "
            f"maximum_object_size = {self._longest + 1024})"
        )
