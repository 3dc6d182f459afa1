"""Memory and disk of a blackboard while few keys are overwritten without end.

    python -m tests.benchmarks.overwrites [WRITES] [KEYS]

Two peers write in turn, each keeps a journal as a real peer does, and time passes as they
write. What they hold is looked at ten times: it has to follow what is live, not what was
written.
"""

import sys
import tempfile
from pathlib import Path

from tests.support.storage.overwriting import BATCH, Overwriting

LOOKS = 10


def main() -> None:
    """Prints what is held, ten times."""
    writes, keys = (
        int(word) for word in (sys.argv[1:3] + ["1000000", "1000"][len(sys.argv[1:3]) :])
    )
    with tempfile.TemporaryDirectory() as folder:
        run = Overwriting(Path(folder), keys)
        print("   writes   live  segments  hashes  snapshot kB  journal MB  both in memory MB")
        for _ in range(LOOKS):
            for _ in range(writes // LOOKS // BATCH):
                run.batch()
            one, two = run.held()
            for each in (one, two):
                print(
                    f"{each.writes:9}  {each.live:5}  {each.segments:8}  {each.hashes:6}  "
                    f"{each.snapshot_bytes / 1e3:11.0f}  {each.journal_bytes / 1e6:10.1f}  "
                    f"{each.resident_mb:17.1f}",
                    flush=True,
                )
        assert run.read(0) == run.read(1) == run.values, "both hold what was written last"
        run.close()


if __name__ == "__main__":
    main()
