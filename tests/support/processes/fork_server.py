"""Starts commands and peers as forks of interpreters that have already imported their code.

`Popen` is `subprocess.Popen`, except that it asks a fork server for the programs in `PROGRAMS`. The
fork takes over the caller's environment, folder, umask, limits, signal settings and descriptors,
shows the same command line, and runs the module as ``__main__``. A forked command asks the servers
too, if it starts one of those programs itself, as `mesh up` does.

A new interpreter is started wherever a fork could behave differently:

- in the tests of `FRESH`, outside of tests, and on other systems than Linux;
- if a variable of `READ_AT_START` differs from the server's, or the user, namespaces or priority;
- if the current folder has a module that would shadow one that the server has imported;
- if a stream is a terminal, the input is a file, or the caller gives an unusual option;
- if the imports fail or print something, so that the test sees it.

One difference remains: a fork's parent is the server, which reports its exit status. Use the
methods of `Popen` to wait for it, and not `os.waitpid`.

Commands and peers have separate servers, so that a command must still import what only it needs.
There are two of each, which take turns, so that a restarted peer usually has another hash seed.
Each imports at its first request, and ends with the process that has started it.

This file is also the servers' program, and so imports only the standard library at the top.
"""

import atexit
import contextlib
import ctypes
import fcntl
import gc
import importlib
import itertools
import marshal
import os
import resource
import runpy
import select
import signal
import socket
import stat
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator
from importlib.machinery import PathFinder
from pathlib import Path
from typing import Any

PROGRAMS = {
    ("-m", "mesh.cli"): "commands",
    ("-P", "-m", "mesh.runtime.process.prefork"): "peers",
    ("-P", "-m", "mesh.runtime.process.owned_peers"): "peers",
    ("-P", "-m", "mesh.runtime.process.foreground"): "peers",
}
"""The first arguments of the interpreter, and the kind of server that forks such a program."""
FLAGS = {"commands": (), "peers": ("-P",)}
SERVERS_OF_A_KIND = 2
FRESH = (
    "tests/benchmarks/",
    "tests/compatibility/",
    "tests/system/deploy/",
    "tests/system/processes/cluster/test_joint_start.py",
    "tests/system/processes/cluster/test_starting.py",
    "tests/system/processes/workers/test_forked_workers.py",
    "tests/unit/mesh/cli/test_footprint.py",
    "tests/unit/mesh/packages/",
    "tests/verification/torture/",
)
"""The tests of starts, imports and upgrades, and measurements."""
READ_AT_START = (
    "PYTHON", "_PYTHON", "LD_", "LC_", "LANG", "TZ", "HOME", "MALLOC_", "GLIBC_", "OPENSSL_",
    "CRYPTOGRAPHY_", "SETUPTOOLS_", "MSGPACK_", "PYZMQ_", "TYPER_", "_TYPER_",
    "FORCE_COLOR", "NO_COLOR",
)  # fmt: skip
"""The prefixes of the variables that the interpreter or a server's imports read."""
USUAL_OPTIONS = frozenset({
    "stdin", "stdout", "stderr", "cwd", "env", "text", "encoding", "errors", "bufsize", "pass_fds",
    "start_new_session",
})  # fmt: skip
STATUS_FIELDS = ("Uid", "Gid", "Groups", "Cap", "NoNewPrivs", "Seccomp", "Cpus_allowed")
LIMITS = sorted({getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")})
ROOM = " " * 2048
"""It pads a server's command line and environment, which its forks overwrite with their own."""
MESSAGE_BYTES = 128 * 1024
DESCRIPTORS_LIMIT = 16
OWNER_POLL_S = 0.5
PR_SET_CHILD_SUBREAPER = 36

_Subprocess = subprocess.Popen
_environment_at_import = dict(os.environ)
_addresses: dict[str, list[bytes]] = {}
"""The servers of each kind. The first is asked next."""
_replaced: list[type] = []
_lock = threading.Lock()


class Popen(_Subprocess):
    """A process that is forked from a server where that makes no difference."""

    _server: socket.socket | None = None
    is_forked = False

    def __init__(self, args: Any, *more: Any, **options: Any) -> None:
        self._is_usual = not more and options.keys() <= USUAL_OPTIONS
        self._options = options
        super().__init__(args, *more, **options)

    def _execute_child(self, args: Any, *more: Any) -> None:
        pipes = more[9:15]  # Both ends of the three streams, each -1 if there is none.
        if self._is_usual and (kind := _kind_of(args)):
            ends = (pipes[0], pipes[3], pipes[5])
            streams = {number: number if end == -1 else end for number, end in enumerate(ends)}
            with contextlib.suppress(OSError):
                self._fork(kind, args, streams)
        if self.is_forked:
            self._close_pipe_fds(*pipes)
        else:
            super()._execute_child(args, *more)

    def _fork(self, kind: str, args: Any, streams: dict[int, int]) -> None:
        if any(map(os.isatty, streams.values())) or stat.S_ISREG(os.fstat(streams[0]).st_mode):
            return
        descriptors = streams | {it: it for it in self._options.get("pass_fds", ())}
        order = marshal.dumps(_order(args, self._options, list(descriptors)))
        if len(order) > MESSAGE_BYTES or len(descriptors) > DESCRIPTORS_LIMIT:
            return
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
            server.settimeout(None)
            server.connect(_next_address(kind))
            socket.send_fds(server, [order], list(descriptors.values()))
            word, _, pid = server.recv(64).partition(b" ")
            if word == b"began":
                self.pid, self._server = int(pid), server.dup()
                self._child_created = self.is_forked = True

    def _try_wait(self, wait_flags: int) -> tuple[int, int]:
        if self._server is None:
            return super()._try_wait(wait_flags)
        try:
            said = self._server.recv(64, socket.MSG_DONTWAIT if wait_flags & os.WNOHANG else 0)
        except BlockingIOError:
            return 0, 0
        assert said, f"the fork server has ended before {self.args}"
        self._server.close()
        return self.pid, int(said.removeprefix(b"ended "))

    def _internal_poll(self, *more: Any, **options: Any) -> int | None:
        if not self.is_forked:
            return super()._internal_poll(*more, **options)
        if self.returncode is None and self._waitpid_lock.acquire(blocking=False):
            try:
                if self.returncode is None and (ended := self._try_wait(os.WNOHANG))[0]:
                    self.returncode = os.waitstatus_to_exitcode(ended[1])
            finally:
                self._waitpid_lock.release()
        return self.returncode


def run(args: Any, timeout: float | None = None, **options: Any) -> subprocess.CompletedProcess:
    """Run a program to its end with `Popen`, and capture its output as text."""
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with Popen(args, text=True, **pipes | options) as process:
        try:
            out, err = process.communicate(timeout=timeout)
        finally:
            process.kill()
    return subprocess.CompletedProcess(args, process.returncode, out, err)


@contextlib.contextmanager
def forking() -> Iterator[None]:
    """Have the product's code in this process start its programs with `Popen` meanwhile."""
    with _lock:
        _replaced.append(subprocess.Popen)
        subprocess.Popen = Popen
    try:
        yield
    finally:
        with _lock:
            subprocess.Popen = _replaced.pop()


def _kind_of(args: Any) -> str:
    """Return the kind of server that may fork this command line, or ""."""
    test = os.environ.get("PYTEST_CURRENT_TEST", "")
    if sys.platform != "linux" or not test or test.startswith(FRESH):
        return ""
    if not isinstance(args, list | tuple) or not args or args[0] != sys.executable:
        return ""
    kinds = (kind for first, kind in PROGRAMS.items() if tuple(args[1 : len(first) + 1]) == first)
    return next(kinds, "")


def _order(args: Any, options: dict[str, Any], descriptors: list[int]) -> dict[str, Any]:
    """Describe all that a new interpreter would get from this thread."""
    given = _inherited_environment() if options.get("env") is None else options["env"]
    environment = {os.fsdecode(name): os.fsdecode(value) for name, value in given.items()}
    folder = os.path.join(os.getcwd(), os.fsdecode(options.get("cwd") or ""))
    return {
        "words": [os.fsdecode(word) for word in args],
        "environment": environment,
        "folder": folder,
        "descriptors": descriptors,
        "group": None if options.get("start_new_session") else os.getpgrp(),
        "umask": int(_status("Umask")[0].split()[1], 8),
        "limits": [resource.getrlimit(limit) for limit in LIMITS],
        "ignored": [int(it) for it in _signals() if signal.getsignal(it) is signal.SIG_IGN],
        "blocked": [int(it) for it in signal.pthread_sigmask(signal.SIG_BLOCK, ())],
        "conditions": _conditions(environment, folder),
    }


def _inherited_environment() -> dict[bytes, bytes]:
    """Return the C library's variables, which `os.environ` does not always reflect."""
    entries = ctypes.POINTER(ctypes.c_char_p).in_dll(ctypes.CDLL(None), "environ")
    return dict(entry.partition(b"=")[::2] for entry in itertools.takewhile(bool, entries))


def _conditions(environment: dict[str, str], folder: str) -> list[object]:
    """Return what a fork cannot take over, and so must be the same in the server."""
    own = Path("/proc/thread-self")
    paths = filter(None, [environment.get("PYTHONPATH")])
    return [
        {name: it for name, it in environment.items() if name.startswith(READ_AT_START) and it},
        [Path(folder, it).as_posix() for path in paths for it in path.split(os.pathsep)],
        _status(STATUS_FIELDS),
        sorted(os.readlink(link) for link in (own / "ns").iterdir()),
        [(own / name).read_bytes() for name in ("cgroup", "oom_score_adj")],
        os.getpriority(os.PRIO_PROCESS, 0),
    ]


def _status(fields: str | tuple[str, ...]) -> list[str]:
    lines = Path("/proc/thread-self/status").read_text(errors="replace").splitlines()
    return [line for line in lines if line.startswith(fields)]


def _signals() -> set[int]:
    """Return the signals that a new interpreter leaves ignored or not, as its parent had them."""
    return signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP, signal.SIGPIPE, signal.SIGXFSZ}


def _next_address(kind: str) -> bytes:
    with _lock:
        if not _addresses:
            _start_servers()
        _addresses[kind].append(address := _addresses[kind].pop(0))
        return address


def _start_servers() -> None:
    with contextlib.ExitStack() as stack:
        listeners = []
        for kind in list(FLAGS) * SERVERS_OF_A_KIND:
            listener = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
            listener.bind("")  # The kernel chooses an abstract name, which leaves no file behind.
            listener.listen()
            listeners.append((kind, listener))
            _addresses.setdefault(kind, []).append(listener.getsockname())
        for kind, listener in listeners:
            plan = marshal.dumps((kind, listener.fileno(), os.getpid(), _addresses)).hex()
            # The forks keep the objects of its streams, which must therefore never seek.
            server = _Subprocess(
                [sys.executable, *FLAGS[kind], __file__, plan, ROOM],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                cwd="/",
                env=_environment_at_import | {"FORK_SERVER_ROOM": ROOM * 4},
                pass_fds=[listener.fileno()],
            )
            server.stdin.close()
            server.stdout.close()
            atexit.register(_stop, server)


def _stop(server: subprocess.Popen) -> None:
    server.kill()  # In a fork of the owner, `Popen` finds no such child and sends nothing.
    server.wait()


# In a server.


def preload(kind: str) -> None:
    """Import what all programs of a kind import."""
    if kind == "commands":
        for module in ("mesh.cli.commands", "mesh.client"):
            importlib.import_module(module)
    else:
        prefork = importlib.import_module("mesh.runtime.process.prefork")
        prefork.warm_up()
        prefork.preload_workers()


def _serve(kind: str, listener: socket.socket, owner: int) -> dict[str, Any]:
    """Fork for each request, and report how each fork ends. Only the forks return."""
    while not select.select([listener], [], [], OWNER_POLL_S)[0]:
        _end_without(owner)
    conditions = _conditions(dict(os.environ), os.getcwd())
    _preload_silently(kind)
    # Peers outlive the process that forks them. Their processor time is counted here.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    woken, waking = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(waking, warn_on_full_buffer=False)
    callers: dict[int, socket.socket] = {}
    while True:
        ready = select.select([listener, woken], [], [], OWNER_POLL_S)[0]
        if woken in ready:
            os.read(woken, 4096)
        _reap(callers)
        _end_without(owner)
        if listener not in ready:
            continue
        caller, _ = listener.accept()
        credentials = caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        if struct.unpack("iII", credentials)[1] != os.geteuid():
            caller.close()  # Every user can connect to an abstract name.
        elif pid := os.fork():
            callers[pid] = caller
        else:
            signal.set_wakeup_fd(-1)
            for other in (listener, *callers.values()):
                other.close()
            os.close(woken)
            os.close(waking)
            return _take_over(caller, conditions)


def _end_without(owner: int) -> None:
    if os.getppid() != owner:
        os._exit(0)


def _preload_silently(kind: str) -> None:
    printed = os.memfd_create("printed")
    os.dup2(printed, 1)
    os.dup2(printed, 2)
    os.close(printed)
    gc.disable()
    preload(kind)
    gc.freeze()
    gc.enable()
    sys.stdout.flush()
    sys.stderr.flush()
    if os.fstat(1).st_size:
        os._exit(1)


def _reap(callers: dict[int, socket.socket]) -> None:
    with contextlib.suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if caller := callers.pop(ended[0], None):
                with caller, contextlib.suppress(OSError):
                    caller.send(b"ended %d" % ended[1])


# In a fork.


def _take_over(caller: socket.socket, conditions: list[object]) -> dict[str, Any]:
    """Become the process that the caller describes, or else end before anything is visible."""
    try:
        message, received, _, _ = socket.recv_fds(caller, MESSAGE_BYTES, DESCRIPTORS_LIMIT)
        order = marshal.loads(message)
        assert order["conditions"] == conditions
        os.chdir(order["folder"])
        if not sys.flags.safe_path:
            assert not _has_shadowing_module(os.getcwd())
            sys.path.insert(0, os.getcwd())
        os.setsid() if order["group"] is None else os.setpgid(0, order["group"])
        os.umask(order["umask"])
        _set_environment_and_words(order["environment"], order["words"])
        for number in _signals():
            usual = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
            signal.signal(number, signal.SIG_IGN if number in order["ignored"] else usual)
        signal.pthread_sigmask(signal.SIG_SETMASK, order["blocked"])
        answers = _place(dict(zip(order["descriptors"], received, strict=True)), caller.detach())
        for limit, values in zip(LIMITS, order["limits"], strict=True):
            resource.setrlimit(limit, values)
        draw_again()
        os.write(answers, b"began %d" % os.getpid())
        os.close(answers)
    except BaseException:  # noqa: BLE001  # The caller starts a new interpreter instead.
        os._exit(1)
    return order


def draw_again() -> None:
    """Replace what the imports have drawn at random. A fork reseeds only the global generator."""
    if scheduler := sys.modules.get("trio._core._run"):
        scheduler._r.seed()  # noqa: SLF001
    if marks := sys.modules.get("mesh.agent.declaration.script_marks"):
        importlib.reload(marks)


def _has_shadowing_module(folder: str) -> bool:
    """Return whether a new interpreter would have imported anything else from this folder."""
    from mesh.packages.shared_names import NAMES

    if folder in sys.path and folder == str(Path(sys.modules["mesh"].__file__).parents[1]):
        return False
    names = {name.partition(".")[0] for name in os.listdir(folder)} & {*sys.modules, *NAMES}
    return any((spec := PathFinder.find_spec(name, [folder])) and spec.origin for name in names)


def _set_environment_and_words(environment: dict[str, str], words: list[str]) -> None:
    """Set them for this process, and for others that read them in /proc."""
    os.environ.clear()
    fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
    variables = [f"{name}={value}" for name, value in environment.items()]
    for texts, area in ((words, fields[45:47]), (variables, fields[47:49])):
        begins, ends = map(int, area)
        data = b"\0".join(map(os.fsencode, texts))
        assert begins > 0
        assert len(data) < ends - begins
        ctypes.memmove(begins, data.ljust(ends - begins, b"\0"), ends - begins)
    os.environ.update(environment)


def _place(descriptors: dict[int, int], kept: int) -> int:
    """Move each descriptor to the number that is its key, and return the new number of `kept`."""
    above = max(descriptors) + 1
    moved = {}
    for descriptor in (kept, *descriptors.values()):
        moved[descriptor] = fcntl.fcntl(descriptor, fcntl.F_DUPFD, above)
        os.close(descriptor)
    for number, descriptor in descriptors.items():
        os.dup2(moved[descriptor], number)
        os.close(moved[descriptor])
    return moved[kept]


def _main() -> None:
    kind, listener, owner, addresses = marshal.loads(bytes.fromhex(sys.argv[1]))
    if not sys.flags.safe_path:
        del sys.path[0]  # This file's folder.
    sys.argv = ["-m"]
    words = _serve(kind, socket.socket(fileno=listener), owner)["words"]
    for each in addresses.values():
        turn = os.getpid() % len(each)
        each[:] = each[turn:] + each[:turn]
    _addresses.update(addresses)
    module, *arguments = words[words.index("-m") + 1 :]
    sys.orig_argv, sys.argv = words, ["-m", *arguments]
    if kind == "commands":
        subprocess.Popen = Popen
    else:
        sys.modules.pop(module, None)  # A new interpreter has it only as `__main__`.
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    _main()
