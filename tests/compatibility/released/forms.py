"""The forms in which a release leaves a mesh behind, and how an operator opens each today.

A peer notices a copied folder and then distrusts its replicas, so each folder is written for its
own test. The backups are taken from the one that is then stopped.
"""

import shutil
from contextlib import ExitStack, contextmanager

from pyrage import x25519

from protocols.versions import NEWEST_VERSION, OLDEST_VERSION
from tests.compatibility.released.work.archive import Archive
from tests.compatibility.released.work.contents import Contents
from tests.compatibility.released.work.flows import PATIENCE_S, await_replicas
from tests.compatibility.released.work.in_flight import InFlight
from tests.compatibility.released.work.keeper import Keeper
from tests.compatibility.released.work.whole import Work, agents_of, parts_of
from tests.support.processes.rig import until
from tests.support.releases.release import (
    FIRST,
    SEVENTH,
    THIRD,
    at_hand,
    mesh_folder,
    since,
    socket_of,
)

USAGE = 2
REVOKED = "peer-4"


class Written:
    """All the work that a release can begin, and what the release has shown of it.

    Attributes:
        folder: Where the work began, and where its effects are.
        certificates: What `mesh verify` has printed for each file.
        archive: None before there were archives.
    """

    FOLDERS = 1

    def __init__(self, release, folder):
        self.release, self.folder, self.parts = release, folder, parts_of(release)
        self.agents = agents_of(self.parts)

    def begin(self, version):
        self.work = Work(version, self.parts)
        keeper = self.work[Keeper]
        has_archives = self.release in since(THIRD)
        self.archive = Archive(version, keeper.tasks["jammed"]) if has_archives else None
        self.contents = Contents(version, keeper.left)
        shutil.copy(self.folder / "mesh/root.pub", self.folder)
        files = sorted(self.folder.glob("*.certificate"))
        self.certificates = {it: version.mesh("verify", str(it)).rows[0] for it in files}

    def stop(self, how, *versions):
        """Stop the peers of some folders while a run sleeps for a few seconds."""
        if in_flight := self.work.get(InFlight):
            in_flight.begin_nap(versions[0])
        for version in versions:
            version.stop(how)
        if in_flight:
            in_flight.let_interrupted_steps_end()


class Killed(Written):
    """A folder with one peer, which is killed."""

    def __init__(self, release, folder):
        super().__init__(release, folder)
        version = release.at(folder)
        version.mesh("up", "--peers", "1", *self.agents, "--detach")
        self.begin(version)
        self.stop("kill -9", version)

    def open_folder(self):
        newer = at_hand(self.folder)
        said = newer.mesh("up", "--detach").err
        assert (f"to mesh version {OLDEST_VERSION}" in said) == _is_raised(self.release), said
        return [newer]


class Stopped(Written):
    """A folder with three peers and a revoked elector, which is backed up and then stopped.

    The work has left its effects in files beside the mesh. Each form begins with a copy of those.
    """

    FOLDERS = 2

    def __init__(self, release, folder, kept):
        super().__init__(release, folder)
        version, self._kept = release.at(folder), kept
        version.mesh("up", "--peers", "4", *self.agents, "--detach")
        version.program("leave.py", socket_of(self.folder, REVOKED))
        version.mesh("electors", "remove", REVOKED)
        version.mesh("revoke", REVOKED)
        if release != FIRST:
            await_replicas(version)
        self.begin(version)
        if release in since(THIRD):
            version.mesh("backup", str(kept / "clear"))
        if release in since(SEVENTH):
            key = x25519.Identity.generate()
            (kept / "key").write_text(f"{key}\n")
            version.mesh("backup", str(kept / "encrypted"), "--recipient", str(key.to_public()))
        self.stop("down", version)
        (self.folder / "mesh").rename(kept / "mesh")
        shutil.rmtree(self.folder / "run")
        shutil.copytree(self.folder, kept / "effects", symlinks=True)

    def _reset(self):
        newer = at_hand(self.folder)
        newer.mesh("down", expect=None)
        shutil.rmtree(self.folder)
        shutil.copytree(self._kept / "effects", self.folder, symlinks=True)
        return newer

    def open_folder(self):
        newer = self._reset()
        (self._kept / "mesh").rename(self.folder / "mesh")
        said = newer.mesh("up", "--detach").err
        assert (f"to mesh version {OLDEST_VERSION}" in said) == _is_raised(self.release), said
        states = {peer["name"]: peer["state"] for peer in newer.mesh("peers").rows}
        assert states.pop(REVOKED) == "revoked"
        assert list(states.values()) == ["alive"] * 3
        return [newer]

    def restore(self, name="clear", *identity):
        newer, backups = self._reset(), str(self._kept / name)
        newer.mesh("backup", backups, "--verify", *identity)
        newer.mesh("restore", backups, "--name", "peer-1", *identity)
        newer.mesh("up", *self.agents, "--detach")
        newer.mesh("restore", "--resume")  # Votes would wait for two more electors.
        return [newer]

    def restore_encrypted(self):
        return self.restore("encrypted", "--identity", str(self._kept / "key"))


class Hosts(Written):
    """Three folders with one elector each. One is stopped early, and the others are killed."""

    FOLDERS = 3

    def __init__(self, release, *folders):
        super().__init__(release, folders[0])
        self._folders = folders
        anna, bert, cleo = map(release.at, folders)
        found_mesh({"anna": anna, "bert": bert, "cleo": cleo}, self.agents, release)
        self.begin(anna)
        cleo.stop("down")
        self.stop("kill -9", anna, bert)

    def open_folders(self):
        hosts = [at_hand(folder) for folder in self._folders]
        if self.release in since(THIRD):
            self._migrate_separately(*hosts)
        else:
            self._migrate_shards(*hosts)
        await_replicas(hosts[0])
        return hosts

    def _migrate_separately(self, anna, bert, cleo):
        """The host that is behind comes last, when the others have leaders that have converted."""
        for host in (anna, bert, cleo):
            if host is cleo:
                until(lambda: _have_leaders(anna), "a leader for each partition", PATIENCE_S)
            if _is_raised(self.release):
                before = _files(host)
                assert "`mesh migrate`" in host.mesh("up", "--detach", expect=USAGE).err
                assert _changed(host, before) == []
                assert host.mesh("migrate").rows[0]["migrated"]
                rows = ("partitions.db", "board.db")
                assert [it for it in _changed(host, before) if it.startswith(rows)] == []
            host.mesh("up", "--detach")

    def _migrate_shards(self, anna, bert, cleo):
        assert "mesh migrate --export" in anna.mesh("up", "--detach", expect=USAGE).err
        assert "mesh migrate --export" in cleo.run("-m", "mesh.cli", "serve").err
        files = [export(anna), export(cleo)]
        assert "--without cleo" in bert.mesh("migrate", files[0], expect=USAGE).err
        (report,) = bert.mesh("migrate", *files).rows
        assert (report["founders"], report["without"]) == (["bert"], [])
        for host in (anna, bert, cleo):
            host.mesh("up", "--detach")


@contextmanager
def written(kind, release):
    """Have a release write a `Killed`, a `Stopped` or `Hosts`, and remove them after the block."""
    with ExitStack() as stack:
        folders = [stack.enter_context(mesh_folder()) for _ in range(kind.FOLDERS)]
        yield kind(release, *folders)


def upgraded(release, folder, agents, begin):
    """Call `begin` with a release, upgrade and finalise its peer, and return the result."""
    older, newer = release.at(folder), at_hand(folder)
    older.mesh("up", "--peers", "1", "--detach", *[f"--agents={each}" for each in agents])
    begun = begin(older)
    older.stop("down")
    newer.mesh("up", "--detach")
    assert newer.mesh("upgrade", "finalize").rows[0]["mesh_version"] == NEWEST_VERSION
    return begun


def join(hosts, options=()):
    """Start a mesh with a peer in the folder of each of some versions, by their names."""
    (name, first), *others = hosts.items()
    first.mesh("init", "--name", name)
    first.mesh("up", *options, "--detach")
    for name, host in others:
        host.mesh("join", first.mesh("invite").rows[0]["token"], "--name", name)
        host.mesh("up", *options, "--detach")

    def have_met():
        return [peer["state"] for peer in first.mesh("peers").rows] == ["alive"] * len(hosts)

    until(have_met, "all hosts to meet", PATIENCE_S)


def found_mesh(hosts, options, release):
    """Start a mesh of three hosts, of which each has an elector and replicas."""
    join(hosts, options)
    (_, first), *others = hosts.items()
    first.mesh("electors", "add", *(name for name, _ in others))
    if release != FIRST:
        await_replicas(first)


def check_replicas(version):
    """Each partition has a replica at every peer, and their checksums are equal."""

    def are_compared():
        version.mesh("doctor", expect=None)
        rows[:] = version.mesh("partitions").rows
        return all(len(row["checksums"] or ()) == len(row["replicas"]) == peers for row in rows)

    rows, peers = [], sum(row["state"] == "alive" for row in version.mesh("peers").rows)
    until(are_compared, "the checksums of all replicas", PATIENCE_S)
    assert {len(set(row["checksums"].values())) for row in rows} == {1}, rows
    assert [row["why"] for row in rows if not row["healthy"]] == []


def export(host):
    return host.mesh("migrate", "--export", str(host.folder / "export")).rows[0]["export"]


def _is_raised(release):
    return release in since(THIRD) and release.mesh_version < OLDEST_VERSION


def _have_leaders(host):
    rows = host.mesh("partitions", expect=None).rows
    return rows and all(row["leader"] for row in rows)


def _files(host):
    return {it: it.read_bytes() for it in (host.folder / "mesh").rglob("*") if it.is_file()}


def _changed(host, before):
    now = _files(host)
    return [file.name for file, data in before.items() if now.get(file) != data]
