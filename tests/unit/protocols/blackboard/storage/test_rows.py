"""Rows read like a plain sorted map, wherever they are at the moment."""

import random

import pytest

from mesh.core.board_rows import write_of
from protocols.blackboard.commands import WriteRows
from protocols.blackboard.storage import rows as module
from simulations.world.store import SimulatedStore


@pytest.mark.parametrize("seed", range(10))
def test_reads_equal_those_of_a_map(seed, monkeypatch):
    for name, small in (
        ("CHUNK_KEYS", 2),
        ("PAGE_BYTES", 30),
        ("REMEMBERED_BYTES", 1),
        ("FEW_ROWS", 1),
    ):
        monkeypatch.setattr(module, name, small)
    rng = random.Random(seed)
    rows, store, model = module.Rows(), SimulatedStore(rng), {}
    for _ in range(600):
        key, start, end = (bytes(rng.choices(b"\0a\xff", k=rng.randint(1, 4))) for _ in range(3))
        with rows:
            rows.read_ahead([start, key, end])
            if rng.random() < 0.4:
                assert rows.pop(key) == model.pop(key, None)
            else:
                write = rows.put if key in model else rng.choice([rows.put, rows.add])
                model[key] = rng.randbytes(rng.randrange(9))
                write(key, model[key])
            assert [rows.get(key), rows.get(end)] == [model.get(key), model.get(end)]
        if rng.random() < 0.03:
            if store.under_way is None:
                rows.begin_write()
                store.begin(write_of(WriteRows(rows.writing.values)))
            else:
                store.finish()
                rows.end_write(store)
        expected = sorted(row for row in model.items() if start <= row[0] < end)
        assert list(rows.scan(start, end)) == expected
