"""Runs `mesh dev` in a pseudo-terminal, as a person would."""

import os
import re
import select
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from mesh import Client

PATIENCE_S = 120
WITHOUT_SERVERS = ("nicegui", "httptools")
MAIN = """
import os, signal, sys
signal.signal(signal.SIGHUP, signal.SIG_DFL)
os.login_tty(0)
sys.modules.update(dict.fromkeys({hidden!r}))
from mesh.cli import main
main()
"""


class DevTerminal:
    """One `mesh dev app.py`, for which the packages in `hidden` are not installed."""

    def __init__(self, folder, *words, hidden=WITHOUT_SERVERS):
        self.folder, self.text, self._seen = folder, "", 0
        environment = os.environ | {"NO_COLOR": "1", "DEV_TERMINAL": str(folder)}
        environment |= {"MESH_DIR": ".mesh", "PYTHONDONTWRITEBYTECODE": ""}
        ours, theirs = os.openpty()
        self.screen = os.fdopen(ours, "r+b", buffering=0)
        command = [sys.executable, "-P", "-c", MAIN.format(hidden=hidden), "dev", "app.py", *words]
        self.process = subprocess.Popen(
            command, cwd=folder, env=environment, stdin=theirs, stdout=theirs, stderr=theirs
        )
        os.close(theirs)

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.screen.close()
        print(self.text)
        try:
            self.process.wait(PATIENCE_S)
        finally:
            self.process.kill()

    def expect(self, pattern):
        """Waits for a match after the last one."""
        ends = time.monotonic() + PATIENCE_S
        while not (found := re.compile(pattern).search(self.text, self._seen)):
            assert time.monotonic() < ends, f"{pattern!r} did not appear"
            if select.select([self.screen], [], [], 1)[0]:
                self.text += self.screen.read(65536).decode(errors="replace").replace("\r", "")
        self._seen = found.end()
        return found

    def debug(self, command):
        self.expect(r"\(Pdb\) ")
        self.screen.write(f"{command}\n".encode())

    def save(self, name, text, then="reloaded"):
        """Replaces a file as editors do."""
        (self.folder / "saving~").write_text(text)
        (self.folder / "saving~").replace(self.folder / name)
        self.expect(then)

    def interrupt(self):
        self.screen.write(b"\x03")
        self.expect("stopped: ")
        assert self.process.wait(PATIENCE_S) == 0
        self.expect_no_process()

    def client(self):
        return Client(dir=self.folder / ".mesh")

    def processes(self):
        """Yields all that it has started, in whichever session, where /proc shows them."""
        for file in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if f"DEV_TERMINAL={self.folder}\0".encode() in (file / "environ").read_bytes():
                    yield (file / "cmdline").read_text()

    def expect_no_process(self):
        ends = time.monotonic() + PATIENCE_S
        while left := list(self.processes()):
            assert time.monotonic() < ends, left
            time.sleep(0.2)
