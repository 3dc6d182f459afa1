"""What the crew does with the git repository in $CREW_REPO."""

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator

AUTHOR = ("-c", "user.name=crew", "-c", "user.email=crew@localhost")


def git(folder: str, *words: str, stdin: str = "") -> str:
    command = ["git", "-C", folder, *AUTHOR, *words]
    ran = subprocess.run(command, input=stdin, capture_output=True, text=True, check=True)
    return ran.stdout


def head() -> str:
    """Return the newest commit of main."""
    return git(".", "ls-remote", os.environ["CREW_REPO"], "refs/heads/main").split()[0]


@contextlib.contextmanager
def checkout(commit: str) -> Iterator[str]:
    with tempfile.TemporaryDirectory() as folder:
        git(folder, "clone", "--no-checkout", os.environ["CREW_REPO"], ".")
        git(folder, "checkout", commit)
        yield folder


def applies(folder: str, patch: str) -> bool:
    try:
        git(folder, "apply", "--3way", stdin=patch)
    except subprocess.CalledProcessError:
        return False
    return True


def merge(bug: str, patch: str) -> bool:
    """Put a bug's patch on main, once however often this runs. Return False if it conflicts."""
    subject = f"Fix {bug}"
    with checkout("main") as folder:
        if subject in git(folder, "log", "--format=%s").splitlines():
            return True  # An earlier attempt has pushed it, and died before it could say so.
        if not applies(folder, patch):
            return False
        git(folder, "commit", "--allow-empty", "--message", subject)
        git(folder, "push", "origin", "main")  # Git refuses this if main has moved meanwhile.
    return True
