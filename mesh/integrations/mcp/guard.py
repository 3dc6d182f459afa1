"""Runs a server's command, and ends its process group when the server or the worker ends.

    python -I -S guard.py PID_OF_THE_WORKER COMMAND…

The SDK starts servers in a session of their own, which the kill of a worker does not reach, and
a server that is busy does not notice that its stdin was closed. This leads that session. It is
run by its path, and imports nothing of the mesh.
"""

import contextlib
import os
import signal
import subprocess
import sys

LOOK_S = 0.2
GRACE_S = 1.0
"""The number of seconds between SIGTERM and SIGKILL."""


def main() -> None:
    """Runs the MCP server's command, and kills its process group when it or the worker exits."""
    worker, command = int(sys.argv[1]), sys.argv[2:]
    signal.signal(signal.SIGTERM, lambda *_: None)  # SIG_IGN would be inherited
    try:
        server = subprocess.Popen(command)
    except OSError as error:
        sys.exit(f"cannot run {command[0]}: {error.strerror}")
    # The worker sees the end of the server's output only where nobody else holds the pipe.
    os.close(sys.stdout.fileno())
    try:
        while os.getppid() == worker and server.returncode is None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                server.wait(LOOK_S)
        os.killpg(os.getpid(), signal.SIGTERM)
        if status := server.wait(GRACE_S):
            print(f"{command[0]} ended with status {status}", file=sys.stderr, flush=True)
    finally:
        os.killpg(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    main()
