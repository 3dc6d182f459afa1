"""A journal that holds what nobody can read back: the peer starts without it, and says so."""

from base64 import b64decode

from mesh.cli.doctor import folder as folder_checks
from mesh.core.records import StepRecord
from mesh.storage.authority import load_peer
from mesh.storage.journal import Journal
from mesh.storage.set_aside import kept_aside
from protocols.identity import Ed25519Keyring
from tests.support.processes.rig import local_mesh, until

GARBAGE = b"\x93\x01\x02\x03"


def journal_of(folder, name):
    """The journal of a peer that does not run."""
    material = load_peer(folder, name)
    peer = Ed25519Keyring(material.keys.seed, material.root).peer
    return Journal(folder.peer_folder(name).journal, material.root, peer)


def test_a_peer_starts_without_a_record_that_nobody_can_read_back(tmp_path):
    with local_mesh(tmp_path, 1) as mesh:
        place = mesh.folder.peer_folder("peer-1")
        with mesh.client("peer-1") as client:
            client.board.put("a", 1)
        mesh.kill("peer-1")
        journal = journal_of(mesh.folder, "peer-1")
        journal.append([StepRecord(1, GARBAGE, True)])
        journal.close()

        mesh.up()
        with mesh.client("peer-1") as client:
            assert client.board.get("a") == 1
        ((file, kept),) = kept_aside(place.set_aside).items()
        assert b64decode(kept.record) == GARBAGE
        (finding,) = (each for each in folder_checks.look(mesh.folder) if each.check == "journal")
        assert "does not decode" in finding.found
        assert str(file) in finding.remedy
        until(lambda: '"journal.set-aside"' in place.events.read_text(), "the event")

        mesh.kill("peer-1")
        journal = journal_of(mesh.folder, "peer-1")
        assert GARBAGE not in list(journal.read())
        journal.close()
        mesh.up()
        with mesh.client("peer-1") as client:
            assert client.board.get("a") == 1
