"""The format of the journal: one atomic record per step, with all that its machines persisted."""

import functools
import operator
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from protocols.errors import MeshError, StorageCorrupt
from protocols.wire import encode, tag_of

NEWER = ": a newer release wrote it; install that one, or use another folder"


class Unreadable(MeshError):
    """A journal record cannot be decoded."""


class StepRecord(msgspec.Struct, frozen=True):
    """One step's durable record. `number` grows by one per record within a boot."""

    number: int
    data: bytes
    sync: bool


class MachineRecord(msgspec.Struct, frozen=True, array_like=True):
    """One machine's part of a record."""

    machine: str
    record: msgspec.Raw


class SetAside(msgspec.Struct, frozen=True):
    """A journal record that cannot be restored, and is left out when the peer starts.

    Attributes:
        machines: The machines that wrote the record. It is empty if they are unknown.
        data: The record's bytes, as they were written.
        why: The reason, as text for an operator.
    """

    machines: tuple[str, ...]
    data: bytes
    why: str


_decoder = msgspec.msgpack.Decoder(tuple[MachineRecord, ...])


def encode_entries(entries: Iterable[tuple[str, msgspec.Struct]]) -> bytes:
    """Encode the entries that machines have persisted in one step, in order, as one record."""
    return encode(list(entries))


def decode_entries(data: bytes) -> tuple[MachineRecord, ...]:
    """Split a step's record into the entries of its machines.

    Raises:
        Unreadable: the bytes are not a record.
    """
    try:
        return _decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Unreadable(f"a journal record does not decode: {error}") from None


@functools.cache
def _decoder_of(types: tuple[type[msgspec.Struct], ...]) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(functools.reduce(operator.or_, types))


def decode_records(
    records: Iterable[bytes], kinds: Mapping[str, tuple[type[msgspec.Struct], ...]]
) -> dict[str, list[msgspec.Struct]]:
    """Decode each machine's records, in order. The arguments are those of `sort_records`.

    Raises:
        StorageCorrupt: a record does not decode.
    """
    restored, aside = sort_records(records, kinds)
    if aside:
        raise StorageCorrupt(aside[0].why)
    return restored


def sort_records(
    records: Iterable[bytes], kinds: Mapping[str, tuple[type[msgspec.Struct], ...]]
) -> tuple[dict[str, list[msgspec.Struct]], list[SetAside]]:
    """Return each machine's decoded records in order, and the records that do not decode.

    A step's record is atomic, so it is set aside as a whole if any part does not decode.

    Args:
        records: the data of step records, oldest first.
        kinds: the types that each machine may have written.

    Raises:
        StorageCorrupt: A newer release wrote a record of a machine or type that is unknown here.
    """
    decoders = {name: _decoder_of(types) for name, types in kinds.items()}
    restored: dict[str, list[msgspec.Struct]] = {name: [] for name in kinds}
    aside: list[SetAside] = []
    for data in records:
        machines: tuple[str, ...] = ()
        step = []
        try:
            entries = decode_entries(data)
            machines = tuple(dict.fromkeys(entry.machine for entry in entries))
            for entry in entries:
                step.append((entry.machine, _decoded(entry, decoders.get(entry.machine), kinds)))
        except Unreadable as error:
            aside.append(SetAside(machines, data, str(error)))
            continue
        for machine, record in step:
            restored[machine].append(record)
    return restored, aside


def _decoded(
    entry: MachineRecord,
    decoder: msgspec.msgpack.Decoder[Any] | None,
    kinds: Mapping[str, tuple[type[msgspec.Struct], ...]],
) -> msgspec.Struct:
    if decoder is None:
        raise StorageCorrupt(f"the journal names an unknown state machine {entry.machine!r}{NEWER}")
    try:
        record: msgspec.Struct = decoder.decode(entry.record)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        tag = _tag_of(entry.record)
        if tag and all(tag != tag_of(kind) for kind in kinds[entry.machine]):
            raise StorageCorrupt(f"the journal has a record {tag!r}{NEWER}") from None
        raise Unreadable(f"a record of {entry.machine} does not decode: {error}") from None
    return record


class _Tagged(msgspec.Struct, array_like=True):
    """Decodes only the tag of a record."""

    tag: str


def _tag_of(record: msgspec.Raw) -> str:
    try:
        return msgspec.msgpack.decode(record, type=_Tagged).tag
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
        return ""
