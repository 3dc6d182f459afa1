"""Builds bubblewrap's command line from a table of mounts, and finds out whether it works here.

A sandbox begins with an empty root. So a file or a socket that no mount names does not exist there.
"""

import contextlib
import functools
import os
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from mesh.external_programs.deleting import delete

SYSTEM = (
    "/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32", "/etc", "/opt", "/sys", "/snap",
    "/nix/store", "/gnu/store", "/var/lib/ca-certificates", "/var/cache/fontconfig",
    "/etc/resolv.conf",
)  # fmt: skip
"""What every sandbox can read. The last is often a link into ``/run``."""
LINKS_LIMIT = 40
"""How many links a path may have, as in Linux."""
PROBE_S = 30.0

Kind = Literal["read", "write", "own", "hidden", "link"]


class Unavailable(NamedTuple):
    """Why no sandbox can be made, and what to try."""

    why: str
    remedy: str


class _Mount(NamedTuple):
    kind: Kind
    source: Path


class Mounts:
    """What a sandbox has at each path. A mount covers those of the folders above it."""

    def __init__(self) -> None:
        self._table: dict[Path, _Mount] = {}
        for path in SYSTEM:
            self.show(Path(path))

    def show(self, path: Path, kind: Kind = "read") -> None:
        """Show a file or a folder at its own path, with the links that lead there, if it exists."""
        if os.path.exists(path):
            real = self.follow(path)
            self._table[real] = _Mount(kind, real)

    def place(self, source: Path, path: Path, kind: Kind) -> None:
        """Show a file or a folder at another path. One that is `own` belongs to this sandbox."""
        self._table[path] = _Mount(kind, source)

    def hide(self, path: Path, empty_file: Path) -> None:
        """Cover a file or a folder, in case a folder above it is shown."""
        if os.path.exists(path):
            self._table[path.resolve()] = _Mount("hidden", empty_file)

    def words(self) -> list[str]:
        """Return bubblewrap's options, and clear the way for them in the sandbox's own folders."""
        words = ["--dev", "/dev", "--proc", "/proc", "--tmpfs", "/var/tmp"]  # noqa: S108
        stack: list[tuple[Path, _Mount]] = []
        paths = sorted(self._table, key=lambda path: path.parts)
        for path, following in zip(paths, [*paths[1:], Path("/")], strict=True):
            if (mount := self._table[path]).kind == "link" and path in following.parents:
                continue  # Something is placed below it, so it has to be a folder.
            while stack and stack[-1][0].parts != path.parts[: len(stack[-1][0].parts)]:
                stack.pop()
            top, above = stack[-1] if stack else (path, _Mount("hidden", path))
            is_shown = above.kind in ("read", "write") and above.source == top
            if not (options := _options(path, mount, above.kind if is_shown else None)):
                continue
            if above.kind == "own":
                shape = stat.S_IFLNK if mount.kind == "link" else mount.source.stat().st_mode
                clear_way(above.source, path.relative_to(top), shape)
            words += options
            stack.append((path, mount))
        return [*words, "--remount-ro", "/"]

    def follow(self, path: Path) -> Path:
        """Show the links in a path, but not what they lead to. Return the path without links."""
        real, left, links = Path("/"), list(reversed(path.parts)), 0
        while left:
            part = left.pop()
            real = real.parent if part == ".." else real / part
            if links < LINKS_LIMIT and real.is_symlink():
                target, links = real.readlink(), links + 1
                self._table.setdefault(real, _Mount("link", target))
                real = real.parent
                left += reversed(target.parts)
        return real


def _options(path: Path, mount: _Mount, shown_as: Kind | None) -> list[str]:
    """Return the options for a mount, given how a mount above it already shows that path."""
    kind, source = mount
    if kind == "link":
        return [] if shown_as else ["--symlink", str(source), str(path)]
    if kind == "hidden":
        if not shown_as:
            return []
        return ["--tmpfs", str(path)] if path.is_dir() else ["--ro-bind", str(source), str(path)]
    if source == path and shown_as in (kind, "write"):
        return []
    is_device = source.parts[1:2] == ("dev",)
    flag = "--ro-bind" if kind == "read" else "--dev-bind" if is_device else "--bind"
    return [flag, str(source), str(path)]


def clear_way(top: Path, below: Path, mode: int = stat.S_IFREG) -> Path:
    """Remove what an earlier command has put in the way of a path in its folder, and return that.

    Whoever followed a link there would write outside the sandbox. `mode` is the path's kind.
    """
    path = top
    for number, part in enumerate(below.parts, 1):
        path /= part
        if not os.path.lexists(path):
            break
        found = stat.S_IFMT(path.lstat().st_mode)
        wanted = stat.S_IFMT(mode) if number == len(below.parts) else stat.S_IFDIR
        if found == stat.S_IFDIR != wanted:
            delete(path)
        elif found != wanted or found == stat.S_IFLNK:
            path.unlink()
    return top / below


def command(mounts: Mounts, cwd: Path, words: Sequence[str]) -> list[str]:
    """Return the command line that runs some words in a sandbox.

    It has no ``--die-with-parent``, which would take the command's grace period away. Its guard
    ends it, and has also given it a session without a terminal.
    """
    return [*_isolated(), *mounts.words(), "--chdir", str(cwd), "--", *words]


def _isolated() -> list[str]:
    # Root needs this capability to make a sandbox inside the sandbox, as Codex does.
    kept = ["--cap-add", "CAP_SETFCAP"] * (os.geteuid() == 0)
    return [
        shutil.which("bwrap") or "bwrap", "--unshare-user", "--unshare-pid", "--unshare-ipc",
        "--cap-drop", "ALL", *kept,
    ]  # fmt: skip


def unavailable() -> Unavailable | None:
    """Try to make a sandbox, and return why that fails."""
    if sys.platform != "linux":
        return Unavailable("it needs Linux", "run this in a virtual machine with Linux")
    if (program := shutil.which("bwrap")) is None:
        return Unavailable(
            "bubblewrap is not installed",
            "install the package bubblewrap, as with `sudo apt install bubblewrap`",
        )
    return _tried(program)


@functools.cache
def _tried(program: str) -> Unavailable | None:
    words = command(Mounts(), Path("/"), ["/bin/sh", "-c", ":"])[1:]
    try:
        ran = subprocess.run([program, *words], capture_output=True, timeout=PROBE_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return Unavailable(f"{program} does not run: {error}", "reinstall the package bubblewrap")
    if not ran.returncode:
        return None
    return Unavailable(
        f"bubblewrap fails with {ran.stderr.decode(errors='replace').strip()[-300:]!r}",
        "let bubblewrap make user namespaces, which Docker forbids by default, as does Ubuntu "
        "without the AppArmor profile bwrap-userns-restrict",
    )


def failure_for_agents(is_confined: bool) -> str:
    """Return why a program cannot make a sandbox without a network, in ours or outside, or ""."""
    if sys.platform != "linux":
        return ""
    program = shutil.which("bwrap")
    return _tried_as_agent(program, is_confined) if program else "bubblewrap is not installed"


@functools.cache
def _tried_as_agent(program: str, is_confined: bool) -> str:
    words = [program, "--unshare-user", "--unshare-pid", "--unshare-net", "--ro-bind", "/", "/"]
    return failure_of([*words, "--", "/bin/sh", "-c", ":"], os.environ, is_confined=is_confined)


def failure_of(words: Sequence[str], env: Mapping[str, str], *, is_confined: bool) -> str:
    """Run a trial in an empty folder, and return why it fails, or "".

    One that `is_confined` has the namespaces of a sandbox but all files, so it must be trusted.
    """
    around = [*_isolated(), "--dev-bind", "/", "/", "--proc", "/proc", "--"] * is_confined
    try:
        with tempfile.TemporaryDirectory() as folder:
            ran = subprocess.run(
                [*around, *words], cwd=folder, env=env, stdin=subprocess.DEVNULL,
                capture_output=True, timeout=PROBE_S, check=False,
            )  # fmt: skip
    except subprocess.TimeoutExpired:
        return f"{words[0]} has not ended within {PROBE_S:g} s"
    except OSError as error:
        return str(error)
    said = ran.stderr.decode(errors="replace").strip()[-300:]
    return (said or f"exit status {ran.returncode}") if ran.returncode else ""


@functools.cache
def private_system_files() -> list[Path]:
    """Return what this user can read in ``/etc`` but others cannot, such as root's host keys."""
    return list(_private("/etc"))


def _private(folder: str) -> Iterator[Path]:
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        for entry in entries:
            if entry.is_symlink() or not os.access(entry.path, os.R_OK):
                continue
            if not entry.stat().st_mode & 0o004:
                yield Path(entry.path)
            elif entry.is_dir():
                yield from _private(entry.path)
