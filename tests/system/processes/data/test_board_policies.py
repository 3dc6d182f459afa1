"""Policies of prefixes at real peers: whom they let write, what, and how much."""

from collections.abc import Iterator

import pytest

from mesh.client import Refused
from tests.support.processes.rig import LocalMesh, local_mesh, until


@pytest.fixture(scope="module")
def mesh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalMesh]:
    with local_mesh(tmp_path_factory.mktemp("policies"), 3) as made:
        yield made


def refused(mesh: LocalMesh, name: str, key: str, value: object) -> str:
    """The kind of the refusal of a put; empty where there is none."""
    try:
        with mesh.client(name) as client:
            client.board.put(key, value)
    except Refused as refusal:
        return refusal.kind
    return ""


def read(mesh: LocalMesh, name: str, key: str) -> object:
    with mesh.client(name) as client:
        return client.board.get(key)


def until_read(mesh: LocalMesh, name: str, key: str, value: object) -> None:
    until(lambda: read(mesh, name, key) == value, f"{key} to be {value} at {name}")


def test_only_peers_with_the_role_write_where_a_policy_asks_for_it(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as client:
        client.board.put("rates/before", "anybody's")
        client.board.put("mesh/policies/rates", {"roles": ["curator"]})
    # What stood there shows no more at any peer, and all refuse at once that know the policy.
    for name in mesh.names():
        until_read(mesh, name, "rates/before", None)
        assert refused(mesh, name, "rates/tea", name) == "NotAllowed"
    mesh.cli("renew", "peer-2", "--role", "curator")
    until(lambda: refused(mesh, "peer-2", "rates/tea", 4) == "", "the role")
    for name in mesh.names():
        until_read(mesh, name, "rates/tea", 4)
    assert refused(mesh, "peer-1", "rates/tea", 5) == "NotAllowed"

    # Roles and policies are on the disks, too.
    for name in mesh.names():
        mesh.kill(name)
    mesh.up()
    assert [read(mesh, name, "rates/tea") for name in mesh.names()] == [4] * 3
    assert refused(mesh, "peer-3", "rates/tea", 5) == "NotAllowed"
    assert refused(mesh, "peer-2", "rates/tea", 6) == ""


def test_schema_quota_and_type_hold_at_peers_that_did_not_set_them(mesh: LocalMesh) -> None:
    with mesh.client("peer-1") as client:
        client.board.put(
            "mesh/policies/readings", {"schema": {"type": "number"}, "quota_bytes": 2_000}
        )
        client.board.put("mesh/policies/opinions", {"type": "multivalue"})
    until(lambda: refused(mesh, "peer-3", "readings/a", "text") == "SchemaMismatch", "the schema")
    assert refused(mesh, "peer-3", "readings/a", 1.5) == ""
    kinds = [refused(mesh, "peer-3", f"readings/{number}", number) for number in range(40)]
    assert set(kinds) == {"", "OverQuota"}
    assert kinds == sorted(kinds), "the first ones fit"
    assert refused(mesh, "peer-1", "readings/another", 1) == ""
    until(lambda: read(mesh, "peer-3", "mesh/policies/opinions") is not None, "the type")
    assert refused(mesh, "peer-3", "opinions/colour", "blue") == ""
    assert read(mesh, "peer-3", "opinions/colour") == ["blue"]
