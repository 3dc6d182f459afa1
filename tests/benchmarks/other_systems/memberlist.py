"""Times HashiCorp's memberlist, as Debian's golang-github-hashicorp-memberlist-dev has it."""

import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

import psutil

from tests.benchmarks.figures import percent_each

GOPATH = Path("/usr/share/gocode")
FIRST_PORT, IDLE_S = 21_000, 10


def is_installed() -> bool:
    """Return whether Go and the library are there."""
    return bool(shutil.which("go")) and (GOPATH / "src/github.com/hashicorp/memberlist").exists()


def measure(count: int) -> tuple[float, float]:
    """Return the seconds until so many processes know each other, and each one's idle per cent."""
    with tempfile.TemporaryDirectory() as folder:
        node, source = Path(folder, "node"), Path(__file__).with_name("memberlist_node.go")
        variables = {"GO111MODULE": "off", "GOPATH": str(GOPATH)}
        subprocess.run(["go", "build", "-o", node, source], env=os.environ | variables, check=True)
        began, nodes = time.monotonic(), []
        try:
            for port in range(FIRST_PORT, FIRST_PORT + count):
                words = [node, str(port), str(FIRST_PORT), str(count)]
                nodes.append(psutil.Popen(words, stdout=subprocess.PIPE))
            if not all(each.stdout.readline() for each in nodes):
                raise RuntimeError("a member of memberlist has ended before it knew the others")
            start_s = time.monotonic() - began
            time.sleep(IDLE_S)
            return start_s, percent_each(nodes, IDLE_S)
        finally:
            for each in nodes:
                each.kill()
                each.communicate()
