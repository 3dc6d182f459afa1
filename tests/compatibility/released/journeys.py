"""The ways in which unfinished work passes between a release and the version at hand."""

import pytest
from pyrage import x25519

from protocols.versions import NEWEST_VERSION
from tests.support.releases.release import LATEST, at_hand


def journeys(*releases):
    """Return each release with each journey, as parameters.

    With ``back``, the version at hand begins the work before finalising, and the release ends it.
    """
    return [
        pytest.param(
            (release, name),
            id=f"{release.commit}-{name}",
            marks=() if (release, name) == (LATEST, "finalised") else pytest.mark.slow,
        )
        for release in releases
        for name in ("finalised", "killed", "restored", "back")
    ]


def _backup_keys(folder):
    """Return the options that encrypt a backup to a new key, and those that open it."""
    key = x25519.Identity.generate()
    (folder / "backup.key").write_text(f"{key}\n")
    return ("--recipient", str(key.to_public())), ("--identity", "backup.key")


def travel(release, journey, folder, agents, begin, how="down"):
    """Call `begin` with the version that runs first, change versions, and return its result."""
    older, newer = release.at(folder), at_hand(folder)
    up = ["up", "--detach", *[f"--agents={each}" for each in agents]]
    first, second = (newer, older) if journey == "back" else (older, newer)
    older.mesh("init", "--name", "peer-1")
    first.mesh(*up)
    assert first.mesh("upgrade", "status").rows[0]["mesh_version"] == release.mesh_version
    begun = begin(first)
    recipient, identity = _backup_keys(folder) if journey == "encrypted" else ((), ())
    if is_restored := journey in ("restored", "encrypted"):
        older.mesh("backup", "backups", *recipient)
    first.stop("kill -9" if journey == "killed" else how)
    if is_restored:
        (folder / "mesh").rename(folder / "lost")
        newer.mesh("backup", "backups", "--verify", *identity)
        newer.mesh("restore", "backups", "--name", "peer-1", *identity)
    second.mesh(*up)
    if journey == "finalised":
        assert newer.mesh("upgrade", "finalize").rows[0]["mesh_version"] == NEWEST_VERSION
        newer.stop(how)  # Files are migrated at the next start.
        newer.mesh(*up)
    return begun
