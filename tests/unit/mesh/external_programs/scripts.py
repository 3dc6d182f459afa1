"""Runs a shell script as a command would run in a checkout."""

from mesh.external_programs.clones import Clones
from tests.support.processes.commands import sh


def after(script, repo, base="HEAD", setup=""):
    """Return the change that a script has made. In it, `put FILE...` writes files anywhere."""
    put = 'put() { for it; do mkdir -p "$(dirname "$it")"; echo "x = 1" > "$it"; done; }\n'
    checkout = Clones(repo, "attempts").add("task", base)
    try:
        checkout.prepare([], setup and put + setup, {})
        sh(checkout.path, put + script)
        return checkout.change()
    finally:
        checkout.remove()
