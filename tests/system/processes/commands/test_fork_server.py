"""A test sees of a forked command or peer what it would see of a new interpreter."""

import ast
import contextlib
import fcntl
import os
import resource
import signal
import subprocess
import sys
import termios
from functools import partial
from pathlib import Path

import psutil
import pytest

from tests.support.paths import ROOT
from tests.support.processes import fork_server
from tests.support.processes.commands import until_ended
from tests.support.processes.rig import PATIENCE_S, STARTING_S, finish, local_mesh, start_cli, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")

MESH = [sys.executable, "-m", "mesh.cli"]
PREFORK = [sys.executable, "-P", "-m", "mesh.runtime.process.prefork"]
"""It waits until its input ends."""
PIPES = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
AGENT = """
import os
from mesh import Agent

agent = Agent("witness")

@agent.skill
def look() -> list:
    return [os.environ.get("COLOUR"), os.getcwd(), hash("text"), str(agent.script[1])]
"""
OWNER = f"""
import os, subprocess, sys, psutil
from tests.support.processes import fork_server

assert fork_server.run({MESH} + ["--help"]).returncode == 0
print(*[child.pid for child in psutil.Process().children()], flush=True)
sys.stdin.read()
"""
IMPORTS = """
import os, random, sys, tempfile, threading
from tests.support.processes import fork_server

class Watched(type(os.environ)):
    def __getitem__(self, name):
        read.add(os.fsdecode(name))
        return super().__getitem__(name)

def values():
    return {
        f"{module}.{name}": hash(it.getstate()) if type(it) is random.Random else it
        for module in sys.modules if module.startswith(("mesh", "protocols", "trio"))
        for name, it in vars(sys.modules[module]).items()
        if type(it) in (str, bytes, int, float, random.Random) and not name.startswith("__")
    }

read, descriptors = set(), os.listdir("/proc/self/fd")
os.environ.__class__ = os.environb.__class__ = Watched
fork_server.preload(sys.argv[1])
assert (threading.active_count(), tempfile.tempdir) == (1, None)
assert os.listdir("/proc/self/fd") == descriptors
assert not {"mesh.web", "mesh.crew"} & sys.modules.keys()
imported = values()
fork_server.draw_again()
kept = {name: repr(it) for name, it in values().items() if it == imported[name]}
print((sorted(read), kept))
"""


def seen_from_outside(pid):
    process = psutil.Process(pid)
    status = Path(f"/proc/{pid}/status").read_text().splitlines()
    return {
        "words": list(filter(None, process.cmdline())),
        "environment": process.environ(),
        "folder": process.cwd(),
        "limits": Path(f"/proc/{pid}/limits").read_text(),
        "status": [line for line in status if line.startswith(("Umask", "SigBlk", "SigIgn"))],
        "descriptors": sorted(os.listdir(f"/proc/{pid}/fd")),
        "group": "own" if os.getsid(pid) == pid else os.getpgid(pid),
    }


@contextlib.contextmanager
def unusual_process():
    with contextlib.ExitStack() as undo:
        undo.callback(os.umask, os.umask(0o027))
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        undo.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limit)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit[0] - 1, limit[1]))
        undo.callback(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, signal.SIG_IGN))
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])
        undo.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        yield


def is_drained(pipe):
    return not any(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)))


def is_forked(**options):
    with fork_server.Popen([*MESH, "--help"], **PIPES | options) as process:
        process.communicate(timeout=PATIENCE_S)
    return process.is_forked


def test_a_fork_takes_over_what_a_new_interpreter_inherits(tmp_path, monkeypatch):
    is_forked()  # The servers start before anything is changed.
    monkeypatch.setenv("COLOUR", "green")
    monkeypatch.delenv("PATH")
    monkeypatch.chdir(tmp_path)
    with open(os.devnull) as passed, unusual_process():
        options = PIPES | {"pass_fds": [passed.fileno()]}
        with (
            subprocess.Popen(PREFORK, **options) as new,
            fork_server.Popen(PREFORK, **options) as fork,
        ):
            assert fork.is_forked
            for each in (new, fork):
                # Once it has taken some of its input, it has finished its imports.
                os.write(each.stdin.fileno(), b" ")
                until(partial(is_drained, each.stdin), "the process to read", STARTING_S)
            assert seen_from_outside(fork.pid) == seen_from_outside(new.pid)
            new.kill()
            fork.kill()


def test_a_fork_can_have_its_own_session_and_be_killed():
    with fork_server.Popen(PREFORK, start_new_session=True, **PIPES) as fork:
        assert (fork.is_forked, os.getsid(fork.pid), fork.poll()) == (True, fork.pid, None)
        with pytest.raises(subprocess.TimeoutExpired):
            fork.wait(0.01)
        fork.kill()
        assert fork.wait() == -signal.SIGKILL
    assert not psutil.pid_exists(fork.pid)


@pytest.mark.parametrize("words", [["--version"], ["no-such-command"], ["peers", "--dir", "none"]])
def test_a_forked_command_prints_and_ends_as_a_new_one(words, tmp_path):
    with start_cli(*words, cwd=tmp_path) as process:
        forked = finish(process)
    new = subprocess.run([*MESH, *words], cwd=tmp_path, capture_output=True, text=True)
    assert process.is_forked
    assert (forked.status, forked.out, forked.err) == (new.returncode, new.stdout, new.stderr)


def test_a_restarted_peer_has_the_new_surroundings_and_other_random_values(tmp_path, monkeypatch):
    (tmp_path / "witness.py").write_text(AGENT)
    with local_mesh(tmp_path, 1, [str(tmp_path / "witness.py")]) as mesh:
        before = mesh.cli("call", "look").row["result"]
        peer = psutil.Process(mesh.pid("peer-1"))
        assert fork_server.__file__ in peer.parent().cmdline()
        mesh.kill("peer-1")
        until(lambda: not peer.is_running(), "the server to reap the peer")
        monkeypatch.setenv("COLOUR", "green")
        monkeypatch.chdir(tmp_path)
        mesh.up()
        after = mesh.cli("call", "look").row["result"]
    assert (before[0], after[:2]) == (None, ["green", str(tmp_path)])
    assert before[2] != after[2] or os.environ.get("PYTHONHASHSEED")
    assert before[3] != after[3]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("PYTHONPATH", "/nowhere"),
        ("PYTHONHASHSEED", "4711"),
        ("LC_ALL", "POSIX"),
        ("PYTEST_CURRENT_TEST", "tests/compatibility/upgrades/test_it.py::test_it (call)"),
        ("PYTEST_CURRENT_TEST", ""),
    ],
)
def test_some_variables_need_a_new_interpreter(name, value, monkeypatch):
    assert is_forked()
    monkeypatch.setenv(name, value)
    assert not is_forked()


@pytest.mark.parametrize("module", ["typer", "protocols"])
def test_a_module_in_the_current_folder_needs_a_new_interpreter(module, tmp_path):
    (tmp_path / module).mkdir()
    assert is_forked(cwd=tmp_path)
    (tmp_path / module / "__init__.py").touch()
    assert not is_forked(cwd=tmp_path)


def test_terminals_and_unusual_options_need_a_new_interpreter():
    ours, theirs = os.openpty()
    with open(ours), open(theirs) as terminal:
        assert not is_forked(stdin=terminal)
    assert not is_forked(umask=0o077)


def test_a_missing_folder_is_the_usual_error(tmp_path):
    with pytest.raises(FileNotFoundError):
        is_forked(cwd=tmp_path / "missing")


def test_the_tests_that_need_new_interpreters_exist():
    assert [name for name in fork_server.FRESH if not (ROOT / name).exists()] == []


@pytest.mark.parametrize("is_killed", [False, True])
def test_the_servers_end_with_their_owner(is_killed):
    with subprocess.Popen([sys.executable, "-c", OWNER], cwd=ROOT, **PIPES) as owner:
        servers = [psutil.Process(int(pid)) for pid in owner.stdout.readline().split()]
        assert servers, owner.stderr.read()
        if is_killed:
            owner.kill()
    until_ended(servers)


def test_what_the_imports_print_is_not_lost(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(
        "import sys\n"
        "sys.addaudithook(lambda event, it: event == 'import' and it[0] == 'typer' and print('hi'))"
    )
    script = (
        "from tests.support.processes import fork_server\n"
        f"print(fork_server.run({MESH} + ['--help']).stdout)"
    )
    paths = os.pathsep.join(filter(None, [str(tmp_path), os.environ.get("PYTHONPATH")]))
    env = os.environ | {"PYTHONPATH": paths}
    printed = subprocess.check_output([sys.executable, "-c", script], cwd=ROOT, env=env, text=True)
    assert printed.startswith("hi\nUsage:")


@pytest.mark.parametrize("kind", fork_server.FLAGS)
def test_the_imports_keep_nothing_that_a_fork_would_get_wrong(kind):
    """A value that differs between two interpreters has to be renewed by `draw_again`."""
    command = [sys.executable, "-c", IMPORTS, kind]
    (read, first), (_, second) = (
        ast.literal_eval(subprocess.check_output(command, cwd=ROOT, text=True)) for _ in range(2)
    )
    assert [name for name in read if not name.startswith(fork_server.READ_AT_START)] == []
    assert first == second
