"""Commands whose processes are hard to end, and git repositories for them to work in."""

import contextlib
import subprocess
import sys

import psutil

from tests.support.processes.rig import until

ESCAPES = sys.platform == "linux"
FAMILY = f"""
cd "$1"
sh -c 'trap "" TERM; sleep 600 & echo $$ $! >> pids; wait' &
{"(setsid sh -c 'echo $$ >> pids; exec sleep 600' &)" if ESCAPES else ""}
echo $$ >> pids
wait
"""
"""A shell with a child and a grandchild that ignore SIGTERM, and a daemon in its own session."""


def family_command(folder):
    return ["sh", "-c", FAMILY, "family", str(folder)]


def family_in(folder):
    """Wait until all processes of one run of `FAMILY` have started, and return them."""
    file = folder / "pids"
    until(lambda: file.exists() and len(file.read_text().split()) >= 3 + ESCAPES, "the processes")
    pids = file.read_text().split()
    file.unlink()
    return [psutil.Process(int(pid)) for pid in pids]


def running(processes):
    found = []
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
                found.append(process)
    return found


def until_ended(processes):
    until(lambda: not running(processes), "all processes of the command to end")


def git(folder, *words, stdin=None):
    who = ("-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false")
    ran = subprocess.run(["git", *who, *words], cwd=folder, input=stdin, capture_output=True)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.decode().strip()


def repository(folder):
    """Make a repository with one commit, in which `build` is ignored."""
    (folder / "src").mkdir(parents=True)
    for name, text in {"src/kept": "one\n", "old": "old\n", ".gitignore": "build\n"}.items():
        (folder / name).write_text(text)
    git(folder, "init", "--quiet", "--initial-branch=main")
    git(folder, "add", ".")
    git(folder, "commit", "--quiet", "--message=first")
    return folder


def unsaved(folder):
    return git(folder, "for-each-ref", "--format=%(refname)", "refs/mesh/").split()


def sh(folder, script):
    ran = subprocess.run(["sh", "-ec", script], cwd=folder, capture_output=True, text=True)
    assert ran.returncode == 0, (script, ran.stderr)
    return ran.stdout.strip()
