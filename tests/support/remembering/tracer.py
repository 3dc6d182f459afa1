"""Notes what a Python process learns from the checkout, as `go test` does for its cache.

`inputs.install_tracer` copies this module into the environment, where every interpreter imports it
at its start if `VARIABLE` is set. So it follows a test into the peers, workers and commands that it
starts. It imports only what an interpreter has loaded by then.

Each line of the log is a kind and a path in the checkout. A program that cannot be followed, such
as git or a Python without the variable, may read anything, and is logged as `UNTRACED`.
"""

import os
import sys

INSTALLED_NAME = "_read_tracer"
VARIABLE = "TRACED_READS"
"""The checkout and the log, with a line break between them."""
READ, LISTED, LOOKED_UP, UNTRACED = "read", "listed", "looked-up", "untraced"
OWN_SCRIPTS = ("python", "mesh", "stigmesh", "pytest")
"""How the names of the environment's programs begin that are known to be Python."""
SYSTEM_PROGRAMS = ("ldconfig", "uname")
"""Libraries ask these about the system when they are imported, as trio does."""
EXISTENCE_CHECKS = frozenset({"exists", "isdir", "isfile", "is_dir", "is_file"})
"""The functions of `PATH_MODULES` that use nothing of a file's status but its kind."""
PATH_MODULES = ("genericpath", "pathlib")


class _Tracer:
    def __init__(self, setting):
        self._setting = setting
        root, self._log = setting.split("\n")
        self._root = root + "/"
        self._environment = sys.prefix + "/"
        self._logged = set()

    def hooks(self):
        """Return the handlers of Python's audit events."""
        return {
            "open": lambda path, *_: self.note(READ, path),
            "sqlite3.connect": self._connecting,
            "os.link": lambda path, *_: self.note(READ, path),
            "os.listdir": lambda path: self.note(LISTED, path or "."),
            "os.scandir": lambda path: self.note(LISTED, path or "."),
            "os.symlink": self._linking,
            "subprocess.Popen": lambda program, words, _, env: self._starting(program, words, env),
            "os.posix_spawn": self._starting,
            "os.exec": self._starting,
            "os.system": lambda _: self._write(UNTRACED, "sh"),
        }

    def note(self, kind, path):
        if (name := self._name_of(path)) is not None:
            self._write(kind, name)

    def _name_of(self, path):
        """Return a path as seen from the checkout, or None if it is outside."""
        try:
            whole = os.path.abspath(os.fsdecode(path)) + "/"
        except (TypeError, OSError):  # It is a descriptor, or the current folder is gone.
            return None
        if whole.startswith(self._environment) or not whole.startswith(self._root):
            return None
        folder, cached, file = whole[len(self._root) : -1].partition("__pycache__/")
        return f"{folder}{file.partition('.')[0]}.py" if cached else folder

    def _connecting(self, database):
        self.note(READ, os.fsdecode(database).removeprefix("file:").partition("?")[0])

    def _linking(self, target, link, _):
        """What is read through a link has a path outside the checkout."""
        target = os.path.join(os.path.dirname(os.fsdecode(link)), os.fsdecode(target))
        if self._name_of(target) is not None:
            self._write(UNTRACED, "a link into the checkout")

    def _starting(self, program, words, env):
        env = os.environ if env is None else env
        folder, name = os.path.split(os.fsdecode(program))
        is_traced = (
            folder == os.path.dirname(sys.executable)
            and name.startswith(OWN_SCRIPTS)
            and env.get(VARIABLE) == self._setting
            and "-S" not in words
        )
        if not is_traced and name not in SYSTEM_PROGRAMS:
            self._write(UNTRACED, name)

    def _write(self, kind, name):
        if (kind, name) in self._logged:
            return
        try:
            log = os.open(self._log, os.O_WRONLY | os.O_APPEND)
        except OSError:  # This process is in a sandbox, and starting that was logged as untraced.
            return
        try:
            os.write(log, os.fsencode(f"{kind} {name}\0"))
        finally:
            os.close(log)
        self._logged.add((kind, name))


def _traced(function, tracer):
    """Wrap `os.stat` or `os.access`, for which Python has no audit events."""

    def traced(path, *arguments, **options):
        callers, frame = set(), sys._getframe().f_back  # noqa: SLF001
        while frame and str(frame.f_globals.get("__name__")).startswith(PATH_MODULES):
            callers.add(frame.f_code.co_name)
            frame = frame.f_back
        tracer.note(LOOKED_UP if callers & EXISTENCE_CHECKS else READ, path)
        return function(path, *arguments, **options)

    for name in ("fd", "dir_fd", "effective_ids", "follow_symlinks"):
        if function in (supported := getattr(os, f"supports_{name}")):
            supported.add(traced)
    return traced


def _start():
    """Trace this process from now on."""
    tracer = _Tracer(os.environ[VARIABLE])
    hooks = tracer.hooks()

    def audit(event, arguments):
        if event in hooks:
            hooks[event](*arguments)

    sys.addaudithook(audit)
    os.stat, os.access = _traced(os.stat, tracer), _traced(os.access, tracer)


if __name__ == INSTALLED_NAME:
    _start()
