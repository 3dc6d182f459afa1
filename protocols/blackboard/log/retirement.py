"""Retirement: a version vector names a writer's earlier chains by a hash, and does not list them.

Once a mesh has many chains, a peer *retires* each chain whose writer has begun a later one. Its
vectors then have one entry for each writer, and one `Retired` with the hashes of two *lists*: the
entries of that writer's retired chains, and their floors. Peers that know the same ops have the
same hash, so the lists travel only to a peer that differs (`sync.retired_lists`).

Bayou (Petersen et al. 1997) drops a retired server's entry once its last write has spread, and
infers from a later entry that it has all its writes. Here a writer may have lost the end of its
chain while an absent member still has it, so nobody can sign for where a chain ends. A peer
therefore keeps what it knows of a retired chain, and only stops repeating it. It still tells a
deleted op from an unseen one, and needs no agreement, no clock and no record of the retirement.

Invariants:
    board-retired-is-exact: A vector with the lists that it names is this peer's whole vector.
"""

import hashlib
from bisect import bisect_left, insort
from collections.abc import Iterator, Mapping
from typing import Annotated, NamedTuple

import msgspec

from protocols.blackboard.log.chains import Chains
from protocols.blackboard.log.segments import GenerationField
from protocols.blackboard.log.version_vectors import (
    INTERVALS_LIMIT,
    LIST_NAME_BYTES,
    Chain,
    Interval,
    IntervalSet,
    Reach,
    Retired,
    reaches_of,
    vector_of,
)
from protocols.blackboard.parameters import GENERATIONS_LIMIT
from protocols.errors import Malformed
from protocols.wire import CountField, PeerIdField, decode_as, encode

LIST_INTERVALS_LIMIT = 4 * INTERVALS_LIMIT
"""The most intervals beyond the prefixes in one list. Further ones follow once gaps have closed."""
RECENT_BYTES = 8 * 1024 * 1024
"""The most bytes of lists that a `RecentLists` keeps."""

_Intervals = Annotated[tuple[Interval, ...], msgspec.Meta(max_length=INTERVALS_LIMIT)]
_Entry = tuple[GenerationField, CountField, _Intervals]
_decoder = msgspec.msgpack.Decoder(
    tuple[PeerIdField, Annotated[tuple[_Entry, ...], msgspec.Meta(max_length=GENERATIONS_LIMIT)]]
)


def name_of(encoded: bytes) -> bytes:
    """Return the hash by which vectors name an encoded list."""
    return hashlib.blake2b(encoded, digest_size=LIST_NAME_BYTES, person=b"board-retired").digest()


def entries_of(retired: Retired, encoded: bytes) -> list[Reach]:
    """Decode a list that `retired` names.

    Raises:
        Malformed: The bytes are no list of that writer's earlier chains.
    """
    writer, entries = decode_as(_decoder, encoded, "a list of retired chains")
    if writer != retired.writer or any(entry[0] >= retired.before for entry in entries):
        raise Malformed("a list of retired chains has a chain that its vector has not retired")
    return [Reach(writer, *entry) for entry in entries]


class RecentLists:
    """The lists that were added last, by name, up to `RECENT_BYTES`."""

    def __init__(self) -> None:
        self.by_name: dict[bytes, bytes] = {}
        self._bytes = 0

    def add(self, lists: Mapping[bytes, bytes]) -> None:
        """Keep these lists, and drop the oldest ones if there is no room."""
        for name, encoded in lists.items():
            self._bytes += len(encoded) - len(self.by_name.pop(name, b""))
            self.by_name[name] = encoded
        while self._bytes > RECENT_BYTES:
            self._bytes -= len(self.by_name.pop(next(iter(self.by_name))))


class Earlier(NamedTuple):
    """One writer's chains before some generation, as this peer knows them.

    Attributes:
        lists: The lists that `retired` names.
        is_all_told: Whether there are so few gaps that the list has all that this peer knows.
    """

    retired: Retired
    lists: dict[bytes, bytes]
    is_all_told: bool


class Listing(NamedTuple):
    """A version vector and a floor as they are sent, and the retired chains that both leave out."""

    vector: tuple[Reach, ...]
    floor: tuple[Reach, ...]
    retired: tuple[Retired, ...]


class Retirement:
    """Knows the retired chains and their hashes. It is brought up to date when it is read."""

    def __init__(self, chains: Chains, floor: Mapping[Chain, int], retire_above: int) -> None:
        """Nothing is retired while at most `retire_above` chains could be."""
        self._chains = chains
        self._floor = floor
        self._retire_above = retire_above
        self._generations: dict[bytes, list[int]] = {}
        """For each writer, the generations in which an op is known, in order."""
        self._retirable = 0
        self._earlier: dict[bytes, Earlier] = {}
        """The chains before each writer's latest, unless one has changed since they were read."""
        self._lists: dict[bytes, bytes] = {}
        self._former = RecentLists()
        """Lists that have changed, for the members that are still reading an earlier vector."""
        self._named: tuple[tuple[Retired, ...], tuple[Retired, ...], bytes] | None = None

    def _refresh(self) -> None:
        chains = self._chains
        for writer, generation in chains.changed:
            state = chains.states.get((writer, generation))
            if state is None or not state.known.last:
                continue
            generations = self._generations.setdefault(writer, [])
            if generations and generation == generations[-1]:
                continue
            at = bisect_left(generations, generation)
            if generations[at : at + 1] != [generation]:
                self._retirable += bool(generations)
                insort(generations, generation)
            self._named = None
            if (earlier := self._earlier.pop(writer, None)) is not None:
                self._former.add({name: self._lists.pop(name) for name in earlier.lists})
        chains.changed.clear()

    @property
    def is_in_use(self) -> bool:
        """Whether this peer has enough chains to retire."""
        if len(self._chains.states) <= self._retire_above:
            return False
        self._refresh()
        return self._retirable > self._retire_above

    def generations_of(self, writer: bytes) -> list[int]:
        """Return, in order, the generations of a writer in which this peer knows an op."""
        self._refresh()
        return self._generations.get(writer, [])

    # This peer's vector.

    def listed(self, known: Mapping[Chain, IntervalSet]) -> Mapping[Chain, IntervalSet]:
        """Return the part of this peer's vector `known` that is not retired."""
        if not self.is_in_use:
            return known
        latest = ((writer, generations[-1]) for writer, generations in self._generations.items())
        return {chain: known[chain] for chain in latest if chain in known}

    def listing(self) -> Listing:
        """Return this peer's whole version vector and floor, in the form in which they are sent."""
        known = self.listed(self._chains.known())
        if not self.is_in_use:
            return Listing(reaches_of(known), vector_of(self._floor), ())
        floor = vector_of({chain: self._floor.get(chain, 0) for chain in known})
        return Listing(reaches_of(known), floor, self._names()[0])

    def prefixes(self) -> tuple[tuple[Reach, ...], tuple[Retired, ...]]:
        """Return this peer's prefixes as they are sent, and the retired chains without floors."""
        known = self.listed(self._chains.known())
        vector = vector_of({chain: spans.prefix for chain, spans in known.items()})
        return vector, self._names()[1] if self.is_in_use else ()

    def checksum(self) -> bytes:
        """Return a hash of what this peer knows of retired chains, or nothing if it has none."""
        return self._names()[2] if self.is_in_use else b""

    def _names(self) -> tuple[tuple[Retired, ...], tuple[Retired, ...], bytes]:
        if self._named is None:
            named = tuple(
                self.earlier(writer, generations[-1]).retired
                for writer, generations in sorted(self._generations.items())
                if len(generations) > 1
            )
            known = _without_floors(named)
            self._named = named, known, name_of(encode(known))
        return self._named

    @property
    def is_all_told(self) -> bool:
        """Whether the lists that this peer's vector names have all that it knows."""
        named = self.listing().retired
        return all(self.earlier(each.writer, each.before).is_all_told for each in named)

    # Other peers' vectors.

    def has_retired(self, retired: tuple[Retired, ...]) -> bool:
        """Return whether this peer has retired the same chains as a vector, with the same ops."""
        return _without_floors(retired) == (self._names()[1] if self.is_in_use else ())

    def has_vector(self, vector: tuple[Reach, ...], retired: tuple[Retired, ...]) -> bool:
        """Return whether a vector is this peer's. It may list some of its retired chains too."""
        if not self.has_retired(retired):
            return False
        before = {each.writer: each.before for each in retired}
        listed = (each for each in vector if each.generation >= before.get(each.writer, 0))
        return tuple(listed) == reaches_of(self.listed(self._chains.known()))

    def earlier(self, writer: bytes, before: int) -> Earlier:
        """Return what this peer knows of a writer's chains before a generation."""
        generations = self.generations_of(writer)
        if not generations or before != generations[-1]:
            return self._read(writer, before)
        if (found := self._earlier.get(writer)) is None:
            found = self._earlier[writer] = self._read(writer, before)
            self._lists |= found.lists
        return found

    def _read(self, writer: bytes, before: int) -> Earlier:
        generations, states = self._generations.get(writer, []), self._chains.states
        known: list[_Entry] = []
        floor: list[_Entry] = []
        room = LIST_INTERVALS_LIMIT
        for generation in generations[: bisect_left(generations, before)]:
            spans = states[writer, generation].known
            told = spans.told[:room]
            room -= len(told)
            if spans.prefix or told:
                known.append((generation, spans.prefix, told))
            if last := self._floor.get((writer, generation)):
                floor.append((generation, last, ()))
        lists = [encode((writer, entries)) for entries in (known, floor) if entries]
        names = [name_of(each) for each in lists]
        retired = Retired(writer, before, *[*names, b"", b""][:2])
        return Earlier(retired, dict(zip(names, lists, strict=True)), room > 0)

    def find(self, name: bytes) -> bytes | None:
        """Return the list with this name, if a recent vector of this peer may have named it."""
        return self._lists.get(name) or self._former.by_name.get(name)

    def recognised(self, retired: tuple[Retired, ...]) -> Iterator[Reach]:
        """Yield the entries of those retired chains of a vector whose lists this peer has."""
        for each in {it.writer: it for it in retired}.values():
            if encoded := self.earlier(each.writer, each.before).lists.get(each.known):
                yield from entries_of(each, encoded)

    def check(self) -> None:
        """Assert the invariant stated in the module docstring."""
        if not self.is_in_use:
            return
        vector, floor, retired = self.listing()
        known, floors = [*vector], [*floor]
        for each in retired:
            known += entries_of(each, self._lists[each.known])
            floors += entries_of(each, self._lists[each.floor]) if each.floor else ()
        assert set(floors) == set(vector_of(self._floor)), "board-retired-is-exact: the floor"
        is_exact = set(known) == set(reaches_of(self._chains.known()))
        assert is_exact or not self.is_all_told, "board-retired-is-exact"


def _without_floors(retired: tuple[Retired, ...]) -> tuple[Retired, ...]:
    return tuple(Retired(each.writer, each.before, each.known) for each in retired)
