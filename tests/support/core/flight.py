"""One recorded core without neighbours, which runs its own tasks, and its recording as files."""

import io
from pathlib import Path

import msgspec

from mesh.core.board_rows import write_of
from mesh.core.commands import Announce
from mesh.core.outward import Execute, Notify, Outward
from mesh.core.peer import PeerCore
from mesh.core.recorded_core import (
    BOARD_STORE,
    RecordedCore,
    RecordedEntropy,
    RecordedKeyring,
    RecordedStore,
    Tape,
)
from mesh.core.recording import FIRST_LINK, FORMAT, MAGIC, Image, Opening, framed
from mesh.core.schemas import compile_schema
from mesh.core.settings import CoreSettings
from mesh.storage.capture import Serialise
from mesh.storage.recorder import steps_bytes_for
from protocols.blackboard.commands import RowsWritten, WriteRows
from protocols.machine import MILLISECOND_NS, Now
from protocols.partitions.founding import found
from protocols.partitions.membership.placement import Site
from protocols.partitions.storage.store import Write, Written
from protocols.tasks.commands import HostSkills, JobsEnded, SubmitTasks, TaskSpec
from protocols.tasks.events import RunJobs, TasksSettled
from protocols.tasks.messages import Outcome
from protocols.tasks.skill_specs import SkillSpec
from protocols.wire import encode
from simulations.world.store import SimulatedStore
from tests.support.core.lone_core import ROOT, LoneCore

INPUT = msgspec.Raw(msgspec.msgpack.encode({"text": "x" * 200}))
SCHEMA = b'{"type": "object", "properties": {"text": {"type": "string"}}}'
SPEC = SkillSpec("echo", "1", SCHEMA, b"{}")
NONSENSE = b"\x93" * 2000
"""A frame that says nothing: it makes a recording longer, and a state no larger."""
LARGE = 1 << 40


class Files:
    """Writes segments at once. `failure` may be set, as by a disk that refuses."""

    def __init__(self, folder: Path, limit: int) -> None:
        self.failure = ""
        self.steps_bytes = 0
        self._limit = limit
        self.folder = folder
        self._path = folder
        self._index = 0

    def begin(self, name: str, opening: bytes, image: Serialise) -> None:
        data = io.BytesIO()
        image(data.write)
        self.steps_bytes = steps_bytes_for(data.tell(), self._limit)
        self._path = self.folder / f"{name}.rec"
        self._path.write_bytes(MAGIC)
        self._index = 0
        self.append(opening)
        self.append(encode(Image(data.getvalue())))

    def append(self, payload: bytes) -> None:
        with self._path.open("ab") as file:
            file.write(framed(self._index, payload))
        self._index += 1


class Flight:
    """A recorded core that hosts `echo` and is its own client, in virtual time."""

    def __init__(
        self,
        folder: Path,
        limit: int = LARGE,
        boot: int = 1,
        store: SimulatedStore | None = None,
        sink=None,
        board: SimulatedStore | None = None,
    ) -> None:
        """The store, which has to be empty, is given one partition with this core as its voter."""
        lone = LoneCore(7)
        self._store = store = store or SimulatedStore()
        self._board = board
        tape = Tape()
        self.now = lone.now
        self.told: list[str] = []
        self.settled = 0
        self.files = sink or Files(folder, limit)
        self.credential = lone.credential
        self.keyring = RecordedKeyring(lone.keyring, tape)
        self.inner = PeerCore(
            CoreSettings(),
            self.keyring,
            lone.credential,
            ROOT,
            boot,
            lone.rng,
            RecordedEntropy(lone.rng.randbytes, tape),
            compile_schema,
            RecordedStore(store, tape),
            board and RecordedStore(board, tape, BOARD_STORE),
        )
        store.apply(found(lone.peer, [Site(lone.peer, "127.0.0.1")], partitions=1))
        self.inner.restore((), self.now)
        opening = Opening(
            FORMAT,
            "1.2.3",
            "3.11",
            "lone",
            lone.peer,
            ROOT,
            boot,
            0,
            self.now.monotonic_ns,
            self.now.wall_ns,
            FIRST_LINK,
        )
        self.core = RecordedCore(self.inner, tape, self.files, opening, self.told.append)
        self.core.submit(Announce("lone", "tcp://127.0.0.1:1"), self.now)
        self.core.submit(HostSkills(((SPEC, 4),)), self.now)

    def run(self, tasks: int) -> None:
        """Submits so many, one after the other, and lets each end."""
        for number in range(tasks):
            wanted = self.settled + 1
            self.core.receive(b"s" * 32, NONSENSE, self.now)
            self.core.submit(SubmitTasks(number, (TaskSpec("echo", INPUT),)), self.now)
            while self.settled < wanted:
                self.round()

    def round(self) -> None:
        """Ten milliseconds, as a driver spends them."""
        if self.core.must_sync:
            for outward in self.core.take_outward():
                self._carry_out(outward)
        records = self.core.take_records()
        if records:
            self.core.recorded(records[-1].number)
        for outward in self.core.take_outward():
            self._carry_out(outward)
        passed = self.now.monotonic_ns + 10 * MILLISECOND_NS
        self.now = Now(passed, self.now.wall_ns + 10 * MILLISECOND_NS + 7)
        due = self.core.deadline()
        if due is not None and due <= passed:
            self.core.wake(self.now)

    def _carry_out(self, outward: Outward) -> None:
        match outward:
            case Execute(RunJobs(jobs)):
                ends = tuple(
                    (job.leader, Outcome(job.task, job.attempt, "ok", job.input, 5)) for job in jobs
                )
                self.core.submit(JobsEnded(ends), self.now)
            case Execute(Write() as write):
                for answer in (Written(), *self._store.apply(write)):
                    self.core.submit(answer, self.now)
            case Execute(WriteRows() as rows):
                self._board.apply(write_of(rows))
                self.core.submit(RowsWritten(), self.now)
            case Notify(TasksSettled(settled=settled)):
                self.settled += len(settled)
