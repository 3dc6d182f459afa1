"""The rows of cells, which are the only place where the bytes of a live op are stored."""

import hashlib

import msgspec

from protocols.blackboard.storage.rows import Rows
from protocols.blackboard.storage.tables import DELETES, PUTS

PLAIN_FIELD_BYTES = 64
"""A cell's name contains a longer field as a hash, because row keys are limited in length."""

decode_cell = msgspec.msgpack.Decoder(list[bytes]).decode


def cell_name(key: bytes, type_: str, field: bytes) -> bytes:
    """Return the name of a cell in the tables `PUTS` and `DELETES`."""
    if len(field) > PLAIN_FIELD_BYTES:
        field = hashlib.blake2b(field, digest_size=PLAIN_FIELD_BYTES).digest() + b"#"
    kind = type_.encode()
    return b"%b\0%c%b%b" % (key, len(kind), kind, field)


def read_cell(rows: Rows, name: bytes) -> list[bytes]:
    """Return the live ops of the named cell, each as the bytes that its writer signed."""
    row = rows.get(PUTS + name) or rows.get(DELETES + name)
    return decode_cell(row) if row else []
