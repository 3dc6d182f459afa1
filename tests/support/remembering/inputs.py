"""What a run of tests depends on: the machine, and the parts of the checkout that it has read."""

import contextlib
import json
import os
import platform
import subprocess
import sys
import sysconfig
from collections import defaultdict
from fnmatch import fnmatchcase
from pathlib import Path

import xxhash

from tests.support.remembering import tracer
from tests.support.resuming.progress import CannotRunError

PASSED_VARIABLES = (
    "HOME", "USER", "LOGNAME", "PATH", "LANG", "LC_*", "TZ", "TMPDIR", "LD_LIBRARY_PATH",
    "MESH_*", "PYTEST_*", "PYTHONHASHSEED", "OPENBLAS_*", "PYENV_*", "CARGO_HOME", "RUSTUP_*",
    # The slow tests download packages and a model.
    "PIP_*", "UV_*", "NPM_*", "npm_*", "HF_*", "*_PROXY", "*_proxy",
    "SSL_CERT_*", "*_CA_BUNDLE", "NODE_EXTRA_CA_CERTS",
)  # fmt: skip
"""The tests get no other variables, so that a new terminal or job is no new input."""
NO_INPUTS = (".git", ".hypothesis/")
"""Git's own file in a worktree, and a cache that every run writes."""


def digest_of(value):
    return xxhash.xxh3_128_hexdigest(json.dumps(value).encode())


def passed_variables():
    """Return the environment of the tests."""
    return {
        name: value
        for name, value in sorted(os.environ.items())
        if any(fnmatchcase(name, pattern) for pattern in PASSED_VARIABLES)
    }


def install_tracer():
    """Have every interpreter of this environment start the tracer when it is asked to."""
    packages = Path(sysconfig.get_path("purelib"))
    module = tracer.INSTALLED_NAME
    files = {
        f"{module}.py": Path(tracer.__file__).read_text(),
        f"{module}.pth": f"import os; os.getenv({tracer.VARIABLE!r}) and __import__({module!r})\n",
    }
    for name, text in files.items():
        if not (packages / name).exists() or (packages / name).read_text() != text:
            (draft := packages / f"{name}.{os.getpid()}").write_text(text)
            draft.replace(packages / name)


def machine_digest(root):
    """Hash the interpreter, its packages, the programs that tests can start, and their variables.

    Packages count by their content, so that a new clone with the same ones has the same digest.
    """
    variables = passed_variables()
    library = Path(sysconfig.get_path("stdlib"))
    programs = [Path(sys.executable).resolve(), *library.parent.glob("libpython*")]
    programs += _files_below(library, "site-packages")
    named = [value for name, value in variables.items() if name.startswith("MESH_")]
    for place in map(Path, filter(None, [*os.get_exec_path(variables), *named])):
        programs += sorted(place.iterdir()) if os.path.isdir(place) else [place]
    packages = Path(sysconfig.get_path("purelib"))
    return digest_of(
        [
            [sys.version, platform.platform(), os.getuid(), variables],
            [(str(path), _stamp(path)) for path in programs],
            [
                (str(path.relative_to(packages)), _content(path, root))
                for path in _files_below(packages)
                if path.name != "RECORD"  # It has the hashes of scripts, which name the checkout.
            ],
        ]
    )


def _files_below(top, *skipped):
    for folder, folders, files in os.walk(top):
        folders[:] = sorted(set(folders) - {"__pycache__", *skipped})
        yield from (Path(folder, name) for name in sorted(files))


def _stamp(path):
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_mode, status.st_size, status.st_mtime_ns


def _content(path, root):
    content = path.read_bytes()
    if path.suffix == ".pth" or path.name == "direct_url.json":
        content = content.replace(bytes(root), b"")
    return xxhash.xxh3_128_hexdigest(content)


def logged_reads(log):
    """Return what a tracer's log holds, as kinds with their paths."""
    lines = set(os.fsdecode(log.read_bytes()).split("\0")[:-1])
    return sorted(line.split(" ", 1) for line in lines)


class Checkout:
    """The files of a checkout as they are now, committed or not, unless git ignores them."""

    def __init__(self, root):
        self.root = root
        listed = self._git("ls-files", "-z", "--cached", "--others", "--exclude-standard")
        self._files, self._stamps, self._folders = {}, {}, defaultdict(set)
        for name in sorted(set(listed.split("\0"))):
            if (path := root / name).is_file():
                self._stamps[name] = _stamp(path)
                self._files[name] = [_content(path, root), os.access(path, os.X_OK)]
                while name:
                    name, _, entry = name.rpartition("/")
                    self._folders[name].add(entry)
        history = self._git("rev-parse", "HEAD", "--is-shallow-repository")
        self._whole = digest_of([self._files, history, self._git("ls-files", "-z")])

    def names(self):
        return list(self._files)

    def drop_stale_bytecode(self):
        """Python keeps using bytecode after an edit that has left the size and the second alike."""
        for folder in self._folders:
            for cached in (self.root / folder).glob("__pycache__/*.pyc"):
                source = self.root / folder / f"{cached.name.partition('.')[0]}.py"
                with contextlib.suppress(FileNotFoundError):
                    if cached.stat().st_mtime_ns <= source.stat().st_ctime_ns:
                        cached.unlink()

    def digest(self, reads):
        """Hash the answers that some reads get."""
        return digest_of([(kind, name, self._answer(kind, name)) for kind, name in reads])

    def is_unchanged(self, reads):
        """Return whether no file among some reads was written since, even if it was restored."""
        is_whole = any(kind == tracer.UNTRACED for kind, _ in reads)
        names = self._files if is_whole else [name for _, name in reads if name in self._files]
        return all(_stamp(self.root / name) == self._stamps[name] for name in names)

    def _answer(self, kind, name):
        if kind == tracer.UNTRACED:
            return self._whole
        if name in self._folders:
            return sorted(self._folders[name]) if kind == tracer.LISTED else "a folder"
        found = self._files.get(name)
        if found is None and not name.startswith(NO_INPUTS) and os.path.isfile(self.root / name):
            found = _content(self.root / name, self.root)  # Git ignores it.
        return bool(found) if kind == tracer.LOOKED_UP else found

    def _git(self, *words):
        ran = subprocess.run(["git", *words], cwd=self.root, capture_output=True, text=True)
        if ran.returncode:
            raise CannotRunError(f"git cannot read this checkout: {ran.stderr.strip()}")
        return ran.stdout
