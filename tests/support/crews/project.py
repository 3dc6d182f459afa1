"""A git repository in which `mesh crew` runs, with shell scripts as its agents."""

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time

from tests.support.processes import fork_server

MESH = (sys.executable, "-m", "mesh.cli")
PATIENCE_S = 240
WRITES = 'cat > /dev/null; echo "$MESH_ITEM" > "$MESH_ITEM.txt"; echo "Wrote $MESH_ITEM."'
"""An agent that adds one file for each item."""
NO_BUGS = "! grep -rl BUG --include=*.txt ."
"""Tests that fail if a file has the word BUG."""


def until(condition, what):
    ends = time.monotonic() + PATIENCE_S
    while not (found := condition()):
        assert time.monotonic() < ends, f"still waiting for {what}"
        time.sleep(0.05)
    return found


class Run:
    """A `mesh crew` command whose output goes to files."""

    def __init__(self, project, words):
        number = len(project.started)
        self._out, self._err = (project.home / f"run-{number}.{end}" for end in ("out", "err"))
        with self._out.open("wb") as out, self._err.open("wb") as err:
            self.process = fork_server.Popen(
                [*project.launcher, *project.command, "crew", *words], cwd=project.top,
                env=project.env, stdin=subprocess.DEVNULL, stdout=out, stderr=err,
            )  # fmt: skip
        (project.notes / "pid").write_text(str(self.process.pid))

    @property
    def stdout(self):
        return self._out.read_text()

    @property
    def stderr(self):
        return self._err.read_text()

    @property
    def events(self):
        return [json.loads(line) for line in self.stdout.split("\n")[:-1]]

    @property
    def items(self):
        """Each item's row, as the run has last printed it."""
        told = [event for event in self.events if event["event"] != "start"]
        return {row["item"]: row for event in told for row in event.get("items", [event])}

    def until(self, item, stage, note=""):
        def is_there():
            assert self.process.poll() is None, self.stdout + self.stderr
            row = self.items.get(item, {})
            return row.get("stage") == stage and note in row["note"]

        until(is_there, f"{item} to be {stage}: {note}")

    def ends(self, status=0):
        assert self.process.wait(PATIENCE_S) == status, self.stdout + self.stderr
        assert "Traceback" not in self.stderr, self.stderr
        return self


class Project:
    """A repository with one commit, or a clone of `origin`. Scripts may write to $NOTES.

    `launcher` are the words before each `mesh crew`, such as those that enter a namespace.
    """

    def __init__(self, home, origin=None, launcher=()):
        self.launcher, self.command = launcher, MESH
        self.home, self.top, self.notes = home, home / "shop", home / "notes"
        self.started = []
        self.notes.mkdir(parents=True)
        # Sockets need a short path, and no other test's mesh may be found there.
        self._sockets = tempfile.mkdtemp(prefix="c", dir="/tmp")
        own = {
            name: it for name, it in os.environ.items() if not name.startswith(("GIT_", "MESH_"))
        }
        self.env = own | {
            "XDG_STATE_HOME": str(home / "state"), "XDG_RUNTIME_DIR": self._sockets,
            "GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1", "NOTES": str(self.notes),
        }  # fmt: skip
        self.top.mkdir()
        self.git(*(("clone", "-q", str(origin), ".") if origin else ("init", "-q", "-b", "main")))
        self.git("config", "user.name", "Ann")
        self.git("config", "user.email", "ann@example.org")
        if not origin:
            self.commit("Begin", {"README": "A tea shop.\n"})

    def __enter__(self):
        return self

    def __exit__(self, *error):
        for run in self.started:
            run.process.kill()
            run.process.wait()
        shutil.rmtree(self._sockets, ignore_errors=True)

    def git(self, *words):
        ran = subprocess.run(
            ["git", *words], cwd=self.top, env=self.env, capture_output=True, text=True, check=False
        )
        assert ran.returncode == 0, ran.stderr
        return ran.stdout.strip()

    def write(self, files):
        for name, text in files.items():
            (self.top / name).parent.mkdir(parents=True, exist_ok=True)
            (self.top / name).write_text(text)

    def commit(self, subject, files):
        self.write(files)
        self.git("add", "--", *files)
        self.git("commit", "-q", "-m", subject)
        return self.git("rev-parse", "HEAD")

    def commit_to(self, branch, subject, files):
        """Add a commit to a branch as a person would, from another checkout."""
        other = self.home / "other"
        self.git("worktree", "add", "-q", "--detach", str(other), branch)
        old = self.git("rev-parse", branch)
        for name, text in files.items():
            (other / name).write_text(text)
        self.git("-C", str(other), "add", ".")
        self.git("-C", str(other), "commit", "-q", "-m", subject)
        new = self.git("-C", str(other), "rev-parse", "HEAD")
        self.git("update-ref", f"refs/heads/{branch}", new, old)
        self.git("worktree", "remove", str(other))
        return new

    def hook(self, name, script, git_folder=None):
        hook = (git_folder or self.top / ".git") / "hooks" / name
        hook.parent.mkdir(exist_ok=True)
        hook.write_text(f"#!/bin/sh\n{script}\n")
        hook.chmod(0o755)

    def configure(self, agents, **settings):
        """Write crew.toml. An agent is a script, or a table whose `command` is one."""
        lines = [
            f"{name} = {_toml(value)}" for name, value in {"test": NO_BUGS, **settings}.items()
        ]
        for name, given in agents.items():
            table = {"command": given} if isinstance(given, str) else dict(given)
            noted = f'echo "{name} $MESH_ITEM" >> {shlex.quote(str(self.notes))}/attempts'
            table["command"] = ["sh", "-c", f"{noted}\n{table['command']}"]
            lines += [f"[agents.{name}]", *(f"{key} = {_toml(it)}" for key, it in table.items())]
        self.write({"crew.toml": "\n".join(lines) + "\n"})

    def backlog(self, *items):
        self.write({"backlog.md": "".join(f"## {item}\n\n" for item in items)})

    def start(self, *words):
        self.started.append(Run(self, words))
        return self.started[-1]

    def run(self, *words):
        return self.start("run", "backlog.md", "--json", *words)

    def show(self, *words):
        return self.start("show", "--json", *words).ends().events[0]

    def revise(self, *words, status=0):
        return self.start("revise", *words).ends(status)

    def mesh(self, *words):
        ran = fork_server.run([*MESH, *words], cwd=self.home, env=self.env)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    @contextlib.contextmanager
    def peers(self, count, *options):
        """Run a mesh of the project's own, and give its folder."""
        folder = str(self.home / "mesh")
        self.mesh("up", "-n", str(count), "--detach", "--dir", folder, *options)
        try:
            yield folder
        finally:
            for run in self.started:
                run.process.kill()
            self.mesh("down", "--dir", folder)

    @property
    def attempts(self):
        """The agent and the item of each time that an agent's script was started."""
        file = self.notes / "attempts"
        return (
            [tuple(line.split()) for line in file.read_text().splitlines()] if file.exists() else []
        )

    def landed(self, branch="crew/backlog"):
        """The ids in the branch's trailers, the oldest first."""
        log = self.git("log", "--reverse", "--format=%(trailers:key=Mesh-Item,valueonly)", branch)
        return re.findall(r"^backlog/(\S+)$", log, re.MULTILINE)

    def failing_commits(self, test=NO_BUGS, branch="crew/backlog"):
        """Return the commits that the branch has ever pointed to, and on which the tests fail."""
        commits = {
            *self.git("rev-list", branch).split(),
            *self.git("rev-list", "-g", branch).split(),
        }
        other, failing = self.home / "judged", []
        for commit in sorted(commits):
            self.git("worktree", "add", "-q", "--detach", str(other), commit)
            if subprocess.run(
                ["sh", "-c", test], cwd=other, capture_output=True, check=False
            ).returncode:
                failing.append(commit)
            self.git("worktree", "remove", "--force", str(other))
        return failing


def _toml(value):
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {_toml(it)}" for key, it in value.items()) + " }"
    return json.dumps(value, ensure_ascii=False)
