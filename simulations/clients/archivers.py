"""Archivers, which run the production passes against a modelled object store.

The store creates a file whole or not at all, and never replaces one. It has outages, in which a
write that fails may still be stored. An archiver may be killed before or after any request of its
pass, and a write that it had sent may then arrive much later.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, NamedTuple

import msgspec

from mesh.archive.errors import ArchiveError, StoreUnavailable
from mesh.archive.passes import (
    Archived,
    BeginFile,
    CreateFile,
    Pass,
    Passes,
    ReadPage,
    ReadPosition,
)
from mesh.archive.positions import Position, page_of
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant
from protocols.tasks.commands import ReadEnds
from protocols.tasks.events import EndedRun, EndsRead
from protocols.tasks.messages import EndsTold, EndsWanted
from protocols.tasks.rows.feeds import FIRST, LATER
from simulations.schedule import Share
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

PAUSE_NS = 1500 * MILLISECOND_NS
"""An archiver waits up to this long between two passes, and before a restart."""
ANSWERED_NS = SECOND_NS
STORE_NS = (MILLISECOND_NS, 20 * MILLISECOND_NS, 600 * MILLISECOND_NS)
"""Each way to or from the store takes up to one of these."""
OUTAGE_NS = 3 * SECOND_NS
LAST_PASS_NS = 30 * SECOND_NS
FILE_RUNS = (1, 5, 1000)
_DOING = {ReadPosition: "reading its position", ReadPage: "reading a page", CreateFile: "writing"}
_run = msgspec.msgpack.Decoder(EndedRun)


class ArchiveLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many archivers write to one archive, and what happens to them."""

    archivers: Annotated[int, msgspec.Meta(ge=0)] = 0
    killed: Share = 0.05
    """The chance of an archiver to be killed during each of its requests."""
    outages: Annotated[int, msgspec.Meta(ge=0)] = 2
    """How often the store is unavailable."""


class Rows:
    """The rows of a file, as `passes.Rows`."""

    def __init__(self) -> None:
        self.runs: list[dict[str, Any]] = []
        self.count = self.size = 0

    def add(self, run: dict[str, Any]) -> None:
        """Add the fields of an `EndedRun`."""
        self.runs.append(run)
        self.count += 1


class File(NamedTuple):
    """A file in the store."""

    position: Position
    runs: list[dict[str, Any]]


class Bucket:
    """The object store.

    Attributes:
        files: By feed and number.
    """

    def __init__(self) -> None:
        self.files: dict[int, dict[int, File]] = {FIRST: {}, LATER: {}}
        self.down_until: Instant = 0

    def position(self, feed: int) -> Position:
        """Return the position in the last file of a feed."""
        files = self.files[feed]
        return files[max(files)].position if files else Position()

    def create(self, feed: int, file: File) -> bool:
        """Store a file, unless its name is taken."""
        return self.files[feed].setdefault(file.position.file, file) is file

    def runs(self, feed: int) -> list[dict[str, Any]]:
        """Return the rows in all files of a feed, as a reader finds them."""
        return [run for _, file in sorted(self.files[feed].items()) for run in file.runs]


class Archivers:
    """The archivers of a run, and their store.

    Attributes:
        on_whole_pass: Is told when a pass began that has now ended, and had no partition missing.
    """

    hears = (EndsRead,)

    def __init__(self, load: ArchiveLoad, rng: random.Random) -> None:
        self.load = load
        self.rng = rng
        self.bucket = Bucket()
        self.on_whole_pass: Callable[[World, Instant], None] = lambda world, begun: None
        self.has_caught_up = False
        self.last_pass_from: Instant | None = None
        """Set at the end of a run. Until then, archivers rest once the faults are over."""
        self._asked: dict[int, Callable[[EndsTold | None], None]] = {}
        self._number = 0

    def begin(self, world: World, duration_ns: int) -> None:
        """Start the archivers, and plan the outages."""
        for _ in range(self.load.archivers):
            _Process(world, self).rest()
        for _ in range(self.load.outages if self.load.archivers else 0):
            world.after(self.rng.randrange(duration_ns), partial(self._fail, world))

    def _fail(self, world: World) -> None:
        self.bucket.down_until = world.now + self.rng.randrange(OUTAGE_NS)

    def read(self, world: World, wanted: ReadPage, then: Callable[[EndsTold | None], None]) -> None:
        """Ask any peer for a page. `then` gets None if there is no answer."""
        number = self._number = self._number + 1
        self._asked[number] = then
        command, homes = ReadEnds(EndsWanted(number, *wanted)), world.homes
        is_sent = homes and self.rng.choice(homes).submit(command) is None
        world.after(ANSWERED_NS if is_sent else 0, partial(self._answer, number, None))

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Pass a page on to the archiver that asked for it."""
        assert isinstance(event, EndsRead), "it hears nothing else"
        world.after(0, partial(self._answer, event.told.wanted.request, event.told))

    def _answer(self, number: int, told: EndsTold | None) -> None:
        if (then := self._asked.pop(number, None)) is not None:
            then(told)

    def finish(self, world: World) -> None:
        """Have a new archiver make one whole pass."""
        if self.load.archivers:
            self.last_pass_from = world.now
            _Process(world, self).rest()
            if not world.run_until(lambda: self.has_caught_up, LAST_PASS_NS, SECOND_NS // 4):
                raise Violation("archived-once: no pass gets through, although faults are over")


class _Process:
    """One process of an archiver, which makes pass after pass until it is killed."""

    def __init__(self, world: World, archivers: Archivers) -> None:
        self._world = world
        self._archivers = archivers
        self._rng = archivers.rng
        self._passes = Passes("the bucket", self._rng.choice(FILE_RUNS))
        self._pass: Pass
        self._done = Archived()
        self._rows = Rows()
        self._begun: Instant = 0

    def rest(self) -> None:
        """Begin a pass after a while."""
        self._world.after(self._rng.randrange(PAUSE_NS), self._begin)

    def _begin(self) -> None:
        world, archivers = self._world, self._archivers
        if world.is_at_peace and (archivers.last_pass_from is None or archivers.has_caught_up):
            return
        self._done, self._begun = Archived(), world.now
        self._pass = self._passes.begin(range(world.layout.count), self._done)
        self._go_on(None)

    def _go_on(self, answer: object) -> None:
        try:
            request = self._pass.send(answer)
        except StopIteration:
            self._ended()
            return
        except StoreUnavailable:
            self.rest()
            return
        if isinstance(request, BeginFile):
            self._rows = Rows()
            self._go_on(self._rows)
        elif self._is_killed(f"before {_DOING[type(request)]}"):
            return
        elif isinstance(request, ReadPage):
            self._archivers.read(self._world, request, partial(self._read, request))
        else:
            is_alive = not self._is_killed(f"while {_DOING[type(request)]}")
            self._travel(partial(self._at_store, request, is_alive))

    def _is_killed(self, when: str) -> bool:
        if self._world.is_at_peace or self._rng.random() >= self._archivers.load.killed:
            return False
        self._world.coverage[f"an archiver is killed {when}"] += 1
        _Process(self._world, self._archivers).rest()
        return True

    def _travel(self, then: Callable[[], None]) -> None:
        self._world.after(self._rng.randrange(self._rng.choice(STORE_NS)), then)

    def _read(self, wanted: ReadPage, told: EndsTold | None) -> None:
        if told is None:
            self._world.coverage["an archiver finds no leader"] += 1
            self._go_on(None)
            return
        runs = [msgspec.structs.asdict(_run.decode(each)) for each in told.runs]
        try:
            page = page_of(*wanted, {"runs": runs, "reached": told.reached, "last": told.last})
        except ArchiveError as error:
            raise Violation(f"archived-once: {error}") from None
        self._go_on(page)

    def _at_store(self, request: ReadPosition | CreateFile, is_alive: bool) -> None:
        world, bucket = self._world, self._archivers.bucket
        has_failed = world.now < bucket.down_until and not world.is_at_peace
        answer: object = None
        if isinstance(request, ReadPosition):
            answer = bucket.position(request.feed)
        elif not has_failed or self._rng.random() < 0.5:
            answer = is_new = bucket.create(request.feed, File(request.position, self._rows.runs))
            world.coverage["an archiver is overtaken"] += not is_new
            world.coverage["a file is stored although its write fails"] += is_new and has_failed
            world.coverage["a file is stored after its archiver's death"] += is_new and not is_alive
        if is_alive:
            self._travel(self.rest if has_failed else partial(self._go_on, answer))

    def _ended(self) -> None:
        archivers = self._archivers
        if not self._done.unavailable:
            archivers.on_whole_pass(self._world, self._begun)
            last_from = archivers.last_pass_from
            archivers.has_caught_up |= last_from is not None and self._begun >= last_from
        self.rest()
