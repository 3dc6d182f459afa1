"""The blackboard of commit cc0032d2 goes back and forth, and moves to disk when that is final."""

import pytest

from mesh import Client
from tests.support.processes.rig import until
from tests.support.releases.release import THIRD, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def test_no_entry_is_lost_on_the_way_or_in_a_backup():
    expected = {}

    def compare_and_write(folder, name):
        with Client(address=socket_of(folder, "peer-1")) as client:
            assert {each.key: each.value for each in client.board.ls("docs/")} == expected
            for batch in range(6 if name else 0):  # That is enough for a checkpoint.
                values = {f"docs/{name}-{batch}-{n}": name * 8000 for n in range(90)}
                client.board.put_many(values)
                client.board.delete(values.popitem()[0])
                expected.update(values)

    def restore(version, backups):
        version.mesh("backup", backups)
        with mesh_folder() as other:
            at_hand(other).mesh("restore", backups, "--name", "peer-1")
            at_hand(other).mesh("up", "--detach")
            compare_and_write(other, "")

    with mesh_folder() as folder:
        older, newer = THIRD.at(folder), at_hand(folder)
        store = folder / "mesh/peers/peer-1/board.db"
        for version, name in (older, "a"), (newer, "newer"), (older, "b"):
            version.mesh("up", "-n", "1", "--detach")
            compare_and_write(folder, name)
            if name == "a":
                restore(older, str(folder / "older"))
            version.stop("kill -9")
        newer.mesh("up", "--detach")
        assert not store.exists()
        newer.mesh("upgrade", "finalize")
        until(store.exists, "the move to disk")
        compare_and_write(folder, "c")
        newer.stop("kill -9")
        newer.mesh("up", "--detach")
        compare_and_write(folder, "d")
        restore(newer, str(folder / "newer"))
