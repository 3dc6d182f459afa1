"""Runs a command in a new interpreter, and reports the modules that it imported."""

import subprocess
import sys

PROGRAM = """\
import sys
from mesh.cli import main
try:
    main()
finally:
    print("\\nloaded:", *sys.modules)
"""


def python(*words):
    """Exit status, output and modules of a process that ends by telling those."""
    done = subprocess.run([sys.executable, "-c", *words], capture_output=True, text=True)
    out, told, modules = done.stdout.rpartition("\nloaded:")
    assert told, done.stderr
    return done.returncode, out + done.stderr, set(modules.split())
