"""The released commits, each exported from the repository's history into its own environment.

The environments are kept below `.released/` between runs. They use today's dependencies, so nothing
is downloaded.
"""

import contextlib
import fcntl
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path
from typing import NamedTuple

from tests.support.paths import ROOT
from tests.support.releases.environments import DEPENDENCIES, inherited_variables, make_environment

KEPT = ROOT / ".released"
PROGRAMS = ROOT / "tests/compatibility/released/programs"
LONGEST_S = 600
"""How long a program or an installation may take on a busy machine."""


class Release(NamedTuple):
    """A released commit, and the newest mesh version that it has."""

    commit: str
    mesh_version: int = 1
    adaptations: tuple[tuple[str, str, str], ...] = ()
    """What it needs to run on today's dependencies: a file, a text in it, and its replacement."""

    @property
    def source(self):
        """The folder with its files; installs it where that is missing."""
        self.installed()
        return KEPT / self.commit / "source"

    def is_in_history(self):
        """Whether this checkout has the commit: a source archive or a shallow clone has not."""
        asked = ["git", "cat-file", "-e", f"{self.commit}^{{commit}}"]
        try:
            return subprocess.run(asked, cwd=ROOT, capture_output=True, check=False).returncode == 0
        except FileNotFoundError:
            return False

    def number(self):
        """The version number of its package."""
        asked = ["git", "show", f"{self.commit}:pyproject.toml"]
        text = subprocess.run(asked, cwd=ROOT, capture_output=True, text=True, check=True).stdout
        return tomllib.loads(text)["project"]["version"]

    def pages(self, *paths):
        """The texts of its pages below these paths, by name; none if it is not in the history."""
        if not self.is_in_history():
            return {}
        asked = ["git", "ls-tree", "-r", "--name-only", self.commit, *paths]
        names = subprocess.run(asked, cwd=ROOT, capture_output=True, text=True, check=True).stdout
        names = [name for name in names.splitlines() if name.endswith(".md")]
        asked = ["git", "archive", self.commit, *names]
        archive = subprocess.run(asked, cwd=ROOT, capture_output=True, check=True).stdout
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            return {name: files.extractfile(name).read().decode() for name in names}

    def at(self, folder):
        """This version, working in a folder."""
        return Version(self.installed(), folder)

    def installed(self):
        """The interpreter of its environment; makes that where it is missing."""
        kept = KEPT / self.commit
        python = kept / "environment" / "bin" / "python"
        KEPT.mkdir(exist_ok=True)
        with open(KEPT / f"{self.commit}.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # another worker of the tests may be at it
            whole, paths = kept / "whole", f"{kept}\n{DEPENDENCIES}\n{self.adaptations}\n"
            if not whole.exists() or whole.read_text() != paths:
                shutil.rmtree(kept, ignore_errors=True)
                self.export(kept / "source")
                for name, old, new in self.adaptations:
                    file = kept / "source" / name
                    text = file.read_text()
                    assert old in text, (name, old)
                    file.write_text(text.replace(old, new))
                make_environment(kept / "environment", kept / "source", kept / "source")
                whole.write_text(paths)
        return python

    def export(self, folder, without=()):
        """Write its files into a folder, except for some of its top folders."""
        command = ["git", "archive", self.commit, ".", *(f":!{each}" for each in without)]
        archive = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
        folder.mkdir(parents=True)
        subprocess.run(["tar", "-xf", "-"], cwd=folder, input=archive, check=True)


_TOOLS = "mesh/integrations/openai_agents/tools.py"
_FURTHER_ARGUMENTS = (
    (_TOOLS, "arguments: str\n) ->", "arguments: str, **how: Any\n) ->"),
    (_TOOLS, "arguments=arguments)", "arguments=arguments, **how)"),
)
"""The OpenAI Agents SDK passes these to a patched function from 0.30 on. No record has them."""

FIRST = Release("08ce342")
SECOND = Release("addc65ee", adaptations=_FURTHER_ARGUMENTS)
"""The first release with workflows, questions, schedules and budgets."""
THIRD = Release("cc0032d2", mesh_version=8, adaptations=_FURTHER_ARGUMENTS)
"""The first release with partitions, actors, topics, tokens, backups and archives."""
FOURTH = Release("a242b26d", mesh_version=9)
"""The first release with reactions, quotes and chains."""
FIFTH = Release("effe9f6c", mesh_version=10)
"""The first release with posted chains, scores and search spaces."""
SIXTH = Release("200ed6fa", mesh_version=11)
"""The first release with the ledger, claims and kept states."""
SEVENTH = Release("73ea6d8a", mesh_version=12)
"""The first release with queues, commands, joins, the sources of votes and encrypted backups."""
EIGHTH = Release("6e37800ea", mesh_version=13)
"""The first release with crews."""
NINTH = Release("fee129476", mesh_version=14)
"""The first release with strict workflows, awaited writes and the sandbox."""
TENTH = Release("09e90b56d", mesh_version=15)
"""The first release with neighbours, panels, updates and typed values."""
RELEASES = (FIRST, SECOND, THIRD, FOURTH, FIFTH, SIXTH, SEVENTH, EIGHTH, NINTH, TENTH)
LATEST = RELEASES[-1]
"""The only release from which upgrades roll, and whose programs have to keep working."""
LAST_WITH_SHARDS = Release("110ff7c1")
"""It was not a release, but it is the last commit whose folders have to be migrated."""


def since(first):
    """Return a release and all later ones."""
    return RELEASES[RELEASES.index(first) :]


class Ran(NamedTuple):
    """What a program printed, and its exit status."""

    status: int
    out: str
    err: str

    @property
    def rows(self):
        """The objects that it printed, one a line."""
        return [json.loads(line) for line in self.out.splitlines()]


class Version:
    """One version of the mesh: its interpreter, in the folder that its programs work in."""

    def __init__(self, python, folder, environ=()):
        self.python = Path(python)
        self.folder = folder
        self.environ = dict(environ)

    def mesh(self, *words, expect=0):
        """Runs a verb with ``--json``, and checks its exit status."""
        ran = self.run("-m", "mesh.cli", *words, "--json")
        if expect is not None:
            assert ran.status == expect, f"mesh {' '.join(words)}: {ran.err or ran.out}"
        return ran

    def commands(self, commands):
        """Run several verbs with ``--json``, which costs much less than one `mesh` for each."""
        return [Ran(*each) for each in self.program("commands.py", json.dumps(list(commands)))]

    def program(self, name, *words):
        """Runs one of `programs` to its good end, and gives the object that it printed last."""
        ran = self.run(str(PROGRAMS / name), *words)
        assert ran.status == 0, f"{name}: {ran.err}"
        return ran.rows[-1]

    def run(self, *words):
        """Runs this version's Python to its end."""
        done = subprocess.run(
            **self._process(words), capture_output=True, timeout=LONGEST_S, check=False
        )
        return Ran(done.returncode, done.stdout, done.stderr)

    @contextlib.contextmanager
    def running(self, *words, stderr=None):
        """Runs this version's Python in the background, and stops it after the block."""
        pipes = {"stdout": subprocess.PIPE, "stderr": stderr}
        with subprocess.Popen(**self._process(words), **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def stop(self, how):
        """Stops the mesh with ``down``, or with ``kill -9`` for every peer."""
        if how == "down":
            self.mesh("down")
            return
        for peer in self.mesh("peers").rows:
            if peer["pid"]:
                self.kill(peer["name"], peer["pid"])

    def kill(self, name, pid):
        """Kills a peer, and waits until its folder is free."""
        os.kill(pid, signal.SIGKILL)
        with open(self.folder / "mesh" / "peers" / name / "lock") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)

    def _process(self, words):
        """How to start its Python; what belongs to another version is kept out of its way."""
        runtime = self.folder / "run"
        runtime.mkdir(mode=0o700, exist_ok=True)
        ours = {"MESH_DIR": str(self.folder / "mesh"), "XDG_RUNTIME_DIR": str(runtime)}
        ours["XDG_STATE_HOME"] = str(self.folder / "state")
        return {
            "args": [self.python, "-P", *words],
            "cwd": self.folder,
            "env": inherited_variables() | ours | self.environ,
            "stdin": subprocess.DEVNULL,
            "text": True,
        }


def at_hand(folder):
    """The version under test, working in a folder."""
    return Version(sys.executable, folder)


@contextlib.contextmanager
def mesh_folder():
    """A folder for versions to work in. Its mesh is stopped after the block."""
    folder = Path(tempfile.mkdtemp(prefix="released-"))  # sockets have short names
    try:
        yield folder
    finally:
        at_hand(folder).mesh("down", expect=None)
        shutil.rmtree(folder, ignore_errors=True)


def socket_of(folder, name):
    """Where a peer of the mesh in a folder listens."""
    peers = json.loads((folder / "mesh" / "mesh.json").read_text())["peers"]
    return next(peer["socket"] for peer in peers if peer["name"] == name)


def pins_of(source):
    """The releases that the lock of a source tree names, as ``name==release``."""
    return [
        re.sub(r"\[.*\]", "", line.removesuffix("\\").strip())  # constraints name no extras
        for line in (source / "requirements.lock").read_text().splitlines()
        if "==" in line and not line.startswith((" ", "#"))
    ]


def install(folder, python, source, pins, extras, packages=()):
    """Makes an environment with a wheel of some source, and the releases that are pinned.

    Args:
        folder: where the wheel is kept, and pip runs.
        python: the interpreter of the new environment.
        source: the folder with ``pyproject.toml``.
        pins: as ``name==release``; other packages are the newest.
        extras: of the project.
        packages: others to install.
    """
    constraints = folder / "constraints.txt"
    constraints.write_text("\n".join(pins) + "\n")
    pip = [sys.executable, "-m", "pip"]
    quiet = ["--quiet", "--disable-pip-version-check"]
    wheel = [*pip, "wheel", *quiet, "--no-deps", "--no-build-isolation", "-w", str(folder)]
    take = [*pip, "--python", str(python), "install", *quiet, "-c", str(constraints)]
    _done(folder, [sys.executable, "-m", "venv", "--without-pip", str(python.parents[1])])
    _done(folder, [*wheel, str(source)])
    (made,) = folder.glob("*.whl")
    wanted = f"{made}[{','.join(extras)}]" if extras else str(made)
    _done(folder, [*take, wanted, *packages])


def _done(folder, command):
    ran = subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=LONGEST_S, check=False
    )
    assert ran.returncode == 0, f"{' '.join(command)}:\n{ran.stdout}{ran.stderr}"
