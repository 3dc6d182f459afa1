"""The child process that collects the metrics for a peer's monitoring port.

    python -P -m mesh.telemetry.exporter FOLDER PEER

It answers each byte on stdin with the metrics on stdout, and ends when the peer closes the pipes.
"""

import contextlib
import os
import select
import sys
from pathlib import Path

from mesh.runtime.process.metrics_process import END
from mesh.telemetry.prometheus import GATHER_S, MeshCollector, text


def main() -> None:
    """Answer the peer, and follow its event log in between."""
    collector = MeshCollector(Path(sys.argv[1]), only=sys.argv[2])
    with contextlib.closing(collector), contextlib.suppress(BrokenPipeError):
        while True:
            if not select.select([sys.stdin], [], [], GATHER_S)[0]:
                collector.gather()
            elif os.read(sys.stdin.fileno(), 1):
                sys.stdout.buffer.write(text(collector).encode() + END)
                sys.stdout.buffer.flush()
            else:
                return


if __name__ == "__main__":
    main()
