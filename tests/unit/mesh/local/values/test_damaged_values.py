"""Damaged bytes and absurd amounts give the mesh's own errors."""

import msgspec
import pytest

from mesh.local.errors import Refused, TaskFailed
from mesh.local.ipc.value_encoding import decode_answer, value_of_done
from mesh.local.messages import SettledTask
from mesh.local.parsing.sizes import bytes_of
from protocols.errors import StorageCorrupt
from protocols.partitions.storage.layout import decode_stored


@pytest.mark.parametrize("data", [b"\x91\xa1\xff", b"\x91" * 500_000, b"\x92"], ids=len)
def test_undecodable_bytes_raise_the_meshs_own_errors(data):
    with pytest.raises(StorageCorrupt):
        decode_stored(data, list)
    with pytest.raises(Refused, match="does not decode"):
        decode_answer(msgspec.Raw(data))
    with pytest.raises(TaskFailed, match="not valid MessagePack"):
        value_of_done(SettledTask("task", "done", msgspec.Raw(data)), None)


@pytest.mark.parametrize("amount", ["9" * 400, "99999999TiB", 2**63], ids=range(3))
def test_an_amount_too_large_to_store_is_refused(amount):
    with pytest.raises(ValueError, match="too large"):
        bytes_of(amount)
