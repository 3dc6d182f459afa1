"""Creating, listing and revoking tokens, and what their partitions keep."""

import pytest

from mesh.local import errors
from protocols.credentials import CLOCK_TOLERANCE_S
from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.tokens import expiry
from protocols.tokens.requests import BATCH_TOKENS, RegisterToken, ResumeTokens, RevokeTokens
from simulations.executor.services import TESTER


def states(mesh, which=None):
    return [row["state"] for row in mesh.client.tokens.list(which)]


def test_a_new_token_works_at_every_peer_with_its_whole_grant(mesh):
    made = mesh.client.tokens.create(
        "web", principal="anna", skills="shop.*", roles=["finance"], budget={"usd": 1.5}
    )
    assert [mesh.hold(made, at).use.grant for at in mesh.peers] == [made.grant] * 3
    (row,) = mesh.connect("peer-3").tokens.list()
    assert row.items() >= {"skills": ["shop.*"], "budget": {"usd": 1.5}, "person": "web"}.items()
    assert made.token not in repr((made, row))


def test_an_id_or_a_text_revokes_one_token_and_a_name_all_of_that_name(mesh):
    tokens = mesh.client.tokens
    made = [tokens.create(name, skills="*") for name in ("anna", "anna", "anna", "anna2")]
    for count, which in enumerate((made[0].grant.id, made[1].token, "anna"), 1):
        assert {row["state"] for row in tokens.revoke(which)} == {"revoked"}
        revoked = {row["id"] for row in tokens.list() if row["state"] == "revoked"}
        assert revoked == {each.grant.id for each in made[:count]}
    with pytest.raises(errors.Refused, match="UnknownToken"):
        tokens.revoke("ann")
    for nothing in ("", None):
        with pytest.raises(ValueError, match="give the id"):
            tokens.revoke(nothing)


def test_the_registry_says_who_created_a_token_and_who_revoked_it_first(mesh):
    mesh.connect("peer-1").tokens.create("web", skills="*")
    assert mesh.client.tokens.list()[0]["revoked_by"] is None
    for home in ("peer-2", "peer-3"):
        mesh.connect(home).tokens.revoke("web")
    (row,) = mesh.client.tokens.list()
    assert (row["created_by"], row["revoked_by"]) == (f"{TESTER}@peer-1", f"{TESTER}@peer-2")


def test_more_tokens_than_one_batch_are_listed_checked_and_revoked(mesh):
    tokens, count = mesh.connect("peer-1").tokens, BATCH_TOKENS + 3
    holders = [mesh.hold(tokens.create("web", skills="*"), "peer-2") for _ in range(count)]
    tokens.create("other", skills="*")
    assert len({row["id"] for row in tokens.list()}) == len(tokens.list()) == count + 1
    assert len(tokens.revoke("web")) == count
    mesh.run(2)
    assert [each.kinds for each in holders] == [["Unauthorized"]] * count


def test_late_requests_neither_revive_a_token_nor_end_its_successor(mesh):
    old = mesh.client.tokens.create("anna", skills="*")
    proof, ids = mesh.hold(old).use.proof, (old.grant.id,)
    mesh.client.tokens.revoke("anna")
    new = mesh.client.tokens.create("anna", skills="*")
    for request in (RegisterToken(proof), ResumeTokens(ids), RevokeTokens(ids)):
        assert mesh.ask_leader(old, request).state == "revoked"
    assert states(mesh, new.grant.id) == ["active"]


def test_a_leader_records_only_signed_tokens_of_its_own_partition(mesh):
    made, other = (mesh.client.tokens.create(name, skills="*") for name in ("anna", "bert"))
    proof = mesh.hold(made).use.proof
    with pytest.raises(Refused, match="Unauthorized"):
        mesh.ask_leader(made, RegisterToken(proof[:-64] + bytes(64)))
    with pytest.raises(Refused, match="another partition"):
        mesh.ask_leader(other, RegisterToken(proof))
    with pytest.raises(Refused, match="InvalidInput"):
        mesh.ask_leader(made, RevokeTokens((made.grant.id,) * (BATCH_TOKENS + 1)))


@pytest.mark.parametrize("is_restarted", [False, True])
def test_expired_tokens_leave_no_rows_and_cannot_be_recorded_again(mesh, monkeypatch, is_restarted):
    monkeypatch.setattr(expiry, "TOKENS_PER_STEP", 2)
    monkeypatch.setattr(expiry.TokenExpiry, "pause_ns", 10 * SECOND_NS)
    lasting = mesh.client.tokens.create("web", skills="*")
    mesh.run(2)
    before = mesh.token_rows()
    made = [mesh.client.tokens.create("web", expires=60, skills="*") for _ in range(7)]
    proof = mesh.hold(made[0]).use.proof
    for name in mesh.peers:
        mesh.peer(name).clocks.jump((CLOCK_TOLERANCE_S + 100) * SECOND_NS)
        if is_restarted:
            mesh.kill(name)
            mesh.restart(name)
    mesh.run(30)
    assert mesh.token_rows() == before != set()
    with pytest.raises(Refused, match="expired"):
        mesh.ask_leader(made[0], RegisterToken(proof))
    mesh.hold(lasting)


def test_a_listing_names_the_partitions_that_are_missing(mesh):
    tokens = mesh.connect("peer-1").tokens
    mesh.partition(["peer-1"], ["peer-2", "peer-3"])
    assert tokens.list().unanswered
    with pytest.raises(errors.Refused, match="Unavailable"):
        tokens.revoke("anna")


def test_mistakes_create_no_token(mesh):
    mistakes = [
        {"name": ""}, {"name": "a/b"}, {"name": "a\nb"}, {"name": "a" * 129}, {"principal": "a*"},
        {"principal": ""}, {"principal": 0}, {"skills": ["*.pay"]}, {"skills": ["a" * 513]},
        {"topics": [""]}, {"actors": ["cart"]}, {"actors": ["cart:"]}, {"roles": ["*"]},
        {"rate": "9 tokens/s"}, {"expires": 0}, {"expires": "4000d"},
    ]  # fmt: skip
    for mistake in mistakes:
        with pytest.raises(ValueError, match="a token"):
            mesh.client.tokens.create(**{"name": "anna", "skills": "*", **mistake})
    with pytest.raises(errors.Refused, match="TooLarge"):
        mesh.client.tokens.create("anna", skills=[f"skill-{n}" for n in range(400)])
    with pytest.raises(errors.Refused, match="must not look like"):
        mesh.client.tokens.create("tok_" + "0" * 40, skills="*")
    assert states(mesh) == []
