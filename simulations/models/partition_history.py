"""The history of the partitions as their clients saw it, and the guarantees that it must keep.

Every commit that writes also replaces its partition's *head* row with its own id. So the head that
a leader reads names one *version*, whose rows are known here, and every commit names its parent.
The versions form a tree. The history is linearizable if the confirmed versions lie on one branch
and no operation falls behind one that ended before it began. This takes no search.

A recovery may go back along the branch, so each generation has a branch of its own.

Invariants:
    partitions-are-linearizable: the confirmed commits and reads of a generation have one order,
        which respects real time.
    acknowledged-commits-survive: a leader starts with every commit that was acknowledged in an
        earlier term. After a recovery it has those that a surviving replica holds, and those with
        more than one copy if only one disk has been lost since.
    commits-are-atomic: every read and checksum shows exactly the rows that a prefix of the commits
        has made, and a leader reads all of its own commits.
    void-commits-have-no-effect: nobody reads a commit that was refused, or that came after the
        last one proposed by its leadership.
    copies-are-real: a commit is reported with at least one copy, and with no more than the number
        of disks that have synced it.
    one-leader-per-term: at most one leadership starts in a term of a partition's generation.
"""

import re
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice

import msgspec

from protocols.partitions.routes import FIRST_GENERATION, Generation
from protocols.partitions.storage.checksum import checksum_of
from protocols.partitions.storage.store import Change, ChangeRows, Row, Write
from simulations.world.world import Violation

HEAD_KEY = b"m"
"""It sorts among the clients' keys, so a snapshot reads some rows before it and some after."""
_HEAD = re.compile(rb"<head (\d+)>")


class Version:
    """The rows of a partition after one commit.

    Attributes:
        void: Why this commit must never take effect, or "".
        is_inherited: A later leader has started from it.
        disks: The peers whose disks have synced it, or a commit after it.
        lost_before: How many disks had been lost when it was made.
        copies: The number of copies that it was acknowledged with, or 0.
    """

    def __init__(
        self, number: int, parent: "Version | None", rows: dict[bytes, bytes], lost_before: int = 0
    ) -> None:
        self.number = number
        self.parent = parent
        self.depth: int = 0 if parent is None else parent.depth + 1
        self.rows = rows
        self.lost_before = lost_before
        self.void = ""
        self.is_inherited = False
        self.disks: set[str] = set()
        self.copies = 0

    def lineage(self) -> Iterator["Version"]:
        """Yield this version and all before it, the newest first."""
        version: Version | None = self
        while version is not None:
            yield version
            version = version.parent

    def includes(self, other: "Version") -> bool:
        """Return whether this is the other version or comes after it on the same branch."""
        return next(each for each in self.lineage() if each.depth <= other.depth) is other

    def checksum(self) -> bytes:
        """Return the checksum that a replica with these rows must compute."""
        return checksum_of(Row(key, value) for key, value in sorted(self.rows.items()))


class Operation(msgspec.Struct, frozen=True):
    """A commit that has not been reported. `latest` was confirmed before it began."""

    number: int
    version: Version
    latest: Version
    is_write: bool


class Session:
    """One leadership, as its client sees it.

    Attributes:
        head: The version that its leader must read, or None before the first read.
        pending: The commits that have not been reported, in order.
    """

    def __init__(self, peer: str, partition: int, generation: Generation, term: int) -> None:
        self.name = f"{peer}, leading partition {partition} in term {term},"
        self.partition = partition
        self.generation = generation
        self.term = term
        self.head: Version | None = None
        self.pending: deque[Operation] = deque()
        self.reported = 0

    def unconfirmed(self) -> list[Version]:
        """Return the head and the versions before it, back to the last one that is committed."""
        assert self.head is not None, "the head is read first"
        writes = sum(operation.is_write for operation in self.pending)
        return list(islice(self.head.lineage(), writes + 1))


class History:
    """Takes what clients do and see, and raises `Violation` as soon as a guarantee is broken.

    Attributes:
        disks_lost: How many disks have been lost, wiped, restored or given up with an evacuated
            peer so far.
    """

    def __init__(self, partitions: int) -> None:
        self._roots = [Version(0, None, {}) for _ in range(partitions)]
        self._versions: dict[int, Version] = {}
        self._latest = {(index, FIRST_GENERATION): root for index, root in enumerate(self._roots)}
        """The newest confirmed version of each partition's generation."""
        self._confirmed: dict[tuple[int, Generation], dict[int, Version]] = {}
        """The same by term. It has a key for every term that has had a leader."""
        self._recovered_from: dict[int, Version] = {}
        self.disks_lost = 0

    def latest(self, partition: int) -> Version:
        """Return the newest confirmed version of a partition's newest generation."""
        return self._latest[max(key for key in self._latest if key[0] == partition)]

    def named_in(self, data: bytes) -> list[Version]:
        """Return the versions whose heads occur in a stored value, in order."""
        return [self._versions[int(number)] for number in _HEAD.findall(data)]

    # Leaderships.

    def start(self, peer: str, partition: int, generation: Generation, term: int) -> Session:
        """Note that a leadership has started."""
        session, key = Session(peer, partition, generation, term), (partition, generation)
        if key not in self._latest:
            if partition not in self._recovered_from:
                raise Violation(f"one-leader-per-term: {session.name} invents {generation}")
            self._latest[key] = self._recovered_from[partition]
        terms = self._confirmed.setdefault(key, {})
        if term in terms:
            raise Violation(f"one-leader-per-term: {session.name} is its second leader")
        if not terms:
            terms[0] = self._latest[key]
        terms[term] = self._roots[partition]
        return session

    def end(self, session: Session, proposed: int) -> None:
        """Note that a leadership has ended, and that its commits after `proposed` are void."""
        for operation in session.pending:
            version = operation.version
            if operation.is_write and operation.number > proposed:
                version.void = "was never proposed"
                if version.is_inherited:
                    raise Violation(
                        f"void-commits-have-no-effect: {session.name} disowns commit "
                        f"{version.number}, which its successor has read"
                    )
        if proposed < session.reported:
            raise Violation(
                f"void-commits-have-no-effect: {session.name} disowns commit {session.reported}, "
                "which it has acknowledged"
            )

    def recover(self, partition: int, surviving: Iterable[Version]) -> None:
        """Note that an operator recovers a partition whose surviving replicas hold these."""
        kept = [self._roots[partition]]
        for held in surviving:
            kept.append(next((each for each in held.lineage() if each.copies), kept[0]))
        for version in self.latest(partition).lineage():
            if version.copies > 1 and self.disks_lost - version.lost_before <= 1:
                kept.append(version)
                break
        self._recovered_from[partition] = max(kept, key=lambda version: version.depth)

    # Reads.

    def read_head(self, session: Session, value: bytes | None) -> Version:
        """Check the head row that a leader has read, and return the version that it names."""
        root = self._roots[session.partition]
        version = root if value is None else next(iter(self.named_in(value)), None)
        if version is None or (session.head is None and not version.includes(root)):
            raise Violation(f"commits-are-atomic: {session.name} reads the head {value!r}")
        if version.void:
            raise Violation(
                f"void-commits-have-no-effect: {session.name} reads commit {version.number}, "
                f"which {version.void}"
            )
        if session.head is None:
            self._inherit(session, version)
        elif version is not session.head:
            raise Violation(
                f"commits-are-atomic: {session.name} reads commit {version.number} "
                f"after its own commit {session.head.number}"
            )
        return version

    def read_rows(
        self, session: Session, start: bytes, end: bytes, max_rows: int, found: Iterable[Row]
    ) -> None:
        """Check the rows that a leader has read from a range, after it has read the head."""
        assert session.head is not None, "the head is read first"
        rows = session.head.rows
        keys = sorted([key for key in rows if start <= key < end])[:max_rows]
        if list(found) != [Row(key, rows[key]) for key in keys]:
            raise Violation(
                f"commits-are-atomic: {session.name} reads other rows from {start!r} on than "
                f"commit {session.head.number} has left"
            )

    def _inherit(self, session: Session, version: Version) -> None:
        session.head, version.is_inherited = version, True
        lineage = set(version.lineage())
        for term, confirmed in self._confirmed[session.partition, session.generation].items():
            if term < session.term and confirmed not in lineage:
                raise Violation(
                    f"acknowledged-commits-survive: {session.name} starts from commit "
                    f"{version.number}, and lacks commit {confirmed.number}"
                )

    # Commits.

    def write(
        self, session: Session, number: int, changes: Mapping[bytes, bytes | None]
    ) -> tuple[Change, ...]:
        """Note a commit that is about to be submitted, and return its changes with the head."""
        assert session.head is not None, "the head is read first"
        version = session.head
        if changes:
            changes = {**changes, HEAD_KEY: b"<head %d>" % number}
            merged = {**version.rows, **changes}
            rows = {key: value for key, value in merged.items() if value is not None}
            version = self._versions[number] = Version(number, version, rows, self.disks_lost)
        latest = self._latest[session.partition, session.generation]
        session.pending.append(Operation(number, version, latest, bool(changes)))
        session.head = version
        return tuple([Change(key, value) for key, value in changes.items()])

    def refused(self, session: Session) -> None:
        """Note that the last commit of a session was refused."""
        operation = session.pending.pop()
        if operation.is_write:
            operation.version.void = "was refused"
            session.head = operation.version.parent

    def misdirect(self, partition: int, number: int) -> tuple[Change, ...]:
        """Return the changes of a commit that is given to a peer that must refuse it."""
        version = self._versions[number] = Version(number, self._roots[partition], {})
        version.void = "was given to a peer that did not lead"
        return (Change(HEAD_KEY, b"<head %d>" % number),)

    def committed(self, session: Session, number: int, copies: int) -> list[Operation]:
        """Note that the commits up to `number` were reported, and return them."""
        done = []
        while session.pending and session.pending[0].number <= number:
            done.append(session.pending.popleft())
            self._confirm(session, done[-1], copies)
        if not done or done[-1].number != number:
            raise Violation(
                f"void-commits-have-no-effect: {session.name} reports commit {number}, "
                "which is not under way"
            )
        session.reported, version = number, done[-1].version
        if copies < 1 or (version.depth and copies > len(version.disks)):
            raise Violation(
                f"copies-are-real: {session.name} reports {copies} copies of commit "
                f"{version.number}, which {sorted(version.disks)} have synced"
            )
        return done

    def _confirm(self, session: Session, operation: Operation, copies: int) -> None:
        key, version = (session.partition, session.generation), operation.version
        latest = self._latest[key]
        if version.includes(latest):
            self._latest[key] = version
        elif not (latest.includes(version) and version.includes(operation.latest)):
            raise Violation(
                f"partitions-are-linearizable: {session.name} confirms commit {version.number} "
                f"after commit {latest.number} was confirmed"
            )
        self._confirmed[key][session.term] = version
        if operation.is_write:
            version.copies = copies

    def synced(self, peer: str, write: Write) -> None:
        """Note the commits that a write has put on a peer's disk, as log entries or as rows."""
        for operation in write.operations:
            if type(operation) is ChangeRows:
                for named in self.named_in(b"".join([c.value or b"" for c in operation.changes])):
                    for version in named.lineage():
                        if peer in version.disks:
                            break
                        version.disks.add(peer)
