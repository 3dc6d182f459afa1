"""Every change to a positional format names the mesh version that introduces it.

``oldest_version.txt`` lists the formats of the oldest mesh version that peers speak, each with its
fields. Running this module rewrites it, which is only right just after `OLDEST_VERSION` has risen,
or after a rename.
"""

import importlib
import pkgutil
from pathlib import Path

import msgspec

import mesh.core
import protocols
from mesh.storage.journal import JOURNAL
from mesh.storage.store.tables import STORE
from protocols.blackboard.messages import Frontier
from protocols.tasks.messages import StepsWanted
from protocols.versions import INTRODUCED, NEWEST_VERSION, OLDEST_VERSION
from tests.support.releases.ignored_fields import IGNORED
from tests.support.releases.release import LATEST

FROZEN = Path(__file__).parent / "frozen/oldest_version.txt"


def formats():
    found = {
        f"{kind.name} {number + 1}": []
        for kind in (JOURNAL, STORE)
        for number in range(len(kind.migrations))
    }
    for package in (protocols, mesh.core):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            for kind in vars(importlib.import_module(module.name)).values():
                if isinstance(kind, type(msgspec.Struct)) and kind.__struct_config__.array_like:
                    tag = str(kind.__struct_config__.tag)
                    # Records have the tags of these two.
                    is_telling = "." in tag and kind not in (StepsWanted, Frontier)
                    name = tag if is_telling else f"{kind.__module__}.{kind.__name__}"
                    found[name] = list(kind.__struct_fields__)
    return found


def unversioned(frozen, current, introduced):
    changed = [name for name in current if name not in frozen]
    for name, fields in frozen.items():
        if name not in current or current[name][: len(fields)] != fields:
            changed.append(f"{name} was removed, or its fields have moved")
        else:
            changed += [f"{name}:{field}" for field in current[name][len(fields) :]]
    return [name for name in changed if name not in introduced]


def test_every_new_format_has_a_version():
    lines = (line.partition(":") for line in FROZEN.read_text().splitlines())
    frozen = {name: fields.split() for name, _, fields in lines}
    known = INTRODUCED.keys() | IGNORED.keys()
    assert unversioned(frozen, formats(), known) == [], "see docs/contribute/make-a-change.md"


def test_peers_speak_only_the_versions_of_this_release_and_the_last():
    assert LATEST.mesh_version == OLDEST_VERSION
    assert NEWEST_VERSION - OLDEST_VERSION <= 1


def test_no_gate_is_left_for_a_version_that_every_peer_has():
    constant = [name for name, since in INTRODUCED.items() if since != NEWEST_VERSION]
    assert constant == [], "delete these entries, with their gates and the branches behind them"


def test_changes_without_a_version_would_be_found():
    frozen = {"a": ["x", "y"]}
    assert unversioned(frozen, {"a": ["x", "y", "z"], "b": [], "c": []}, {"c"}) == ["b", "a:z"]
    assert unversioned(frozen, {"a": ["y", "x"]}, {"a"})


if __name__ == "__main__":
    rows = (" ".join([f"{name}:", *fields]) for name, fields in sorted(formats().items()))
    FROZEN.write_text("\n".join(rows) + "\n")
