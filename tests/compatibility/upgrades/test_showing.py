"""The digest of agents' code, and what `mesh doctor` says about other hosts."""

import sys
from types import ModuleType

import pytest

from mesh.agent.process.code_digest import code_digest
from mesh.cli.cluster.upgrade import why_no_elector_may_stop
from mesh.cli.doctor import releases


def test_the_digest_covers_imported_neighbours_and_nothing_else(tmp_path, monkeypatch):
    def digest(host, **changed):
        (folder := tmp_path / host).mkdir()
        for name in ("shop", "prices", "unused"):
            (folder / f"{name}.py").write_text(changed.get(name, f"# {name}"))
        module = ModuleType("prices")
        module.__file__ = str(folder / "prices.py")
        monkeypatch.setitem(sys.modules, "prices", module)
        return code_digest([str(folder / "shop.py")])

    assert digest("a") == digest("b", unused="1") != digest("c", shop="1")
    assert digest("d") != digest("e", prices="1")
    assert digest("site-packages") == digest("dist-packages", prices="1")


@pytest.mark.parametrize(
    ("both", "other", "warnings"),
    [
        ({}, {}, []),
        ({}, {"release": "2"}, ["version"]),
        ({}, {"release": "2", "state": "left"}, []),
        ({"supports": [7, 8]}, {}, ["version"]),
        ({}, {"agents_digest": "bb"}, ["code"]),
        ({}, {"agents_digest": "bb", "skills": ["other@1"]}, []),
    ],
)
def test_the_doctor_warns_of_an_unfinished_upgrade_or_reload(both, other, warnings):
    row = {"release": "1", "supports": [7, 7], "mesh_version": 7, "agents_digest": "aa"}
    row |= {"state": "alive", "skills": ["price@1"], **both}
    status = row | {"id": "a", "name": "anna", "members": [row | {"id": "b", "name": "b"} | other]}
    assert [each.check for each in releases.look([status]) if each.level != "ok"] == warnings


@pytest.mark.parametrize(
    ("count", "up", "waits"), [(1, 1, False), (4, 4, False), (4, 3, True), (7, 6, False)]
)
def test_an_upgrade_waits_while_the_next_restart_would_cost_the_electors_quorum(count, up, waits):
    members = [{"id": n, "state": "alive" if n < up else "dead"} for n in range(1, count)]
    own = {"id": 0, "members": members, "electorate": {"electors": range(count)}}
    assert bool(why_no_elector_may_stop(own)) is waits
