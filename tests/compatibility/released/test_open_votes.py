"""A run that release 0.6.0 began votes and counts by that release's rules to its end."""

import pytest

from mesh import Client, Refused, TaskFailed
from tests.support.releases.release import EIGHTH, PROGRAMS, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.processes, pytest.mark.slow]


def test_a_tied_tally_and_a_vote_with_a_shared_source_keep_their_choices():
    with mesh_folder() as folder:
        older, newer = EIGHTH.at(folder), at_hand(folder)
        older.mesh("up", "--peers", "2", f"--agents={PROGRAMS / 'open_runs/juries.py'}", "--detach")
        run = older.program("open_runs/juries.py")["run"]
        older.stop("down")

        newer.mesh("up", "--detach")
        with Client(address=socket_of(folder, "peer-1")) as client:
            with pytest.raises(Refused, match="SharedSource"):
                client.decide("shares")
            newer.mesh("upgrade", "finalize")
            client.send(run, "go")
            told = ["pay", ["peer-1"], "ship", "leaning", "pay", "fraud"]
            assert client.handle(run).result(timeout=120) == [told, told]
            with pytest.raises(TaskFailed, match="SharedSource"):
                client.call("review")
