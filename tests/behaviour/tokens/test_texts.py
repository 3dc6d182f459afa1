"""Which texts are tokens, whose signatures count, and what a grant permits."""

import msgspec
import pytest

from mesh.local.grants import TOKEN_LIMIT, Grant
from mesh.runtime.access.token_text import hash_of, text_of, verify_text
from protocols.credentials import CLOCK_TOLERANCE_S, NO_CURVE, Credential, issue
from protocols.errors import Refused
from protocols.identity import Ed25519Keyring
from protocols.machine import SECOND_NS
from protocols.statements import Revocation, RootSucceeded, consent_of
from protocols.tokens.proofs import Description, sign_proof
from protocols.trust import Trust, Verdict
from protocols.wire import encode, seal

MESH = Ed25519Keyring(bytes(32), bytes(32)).peer
ROOT, ISSUER, OTHER = (Ed25519Keyring(bytes([n]) * 32, MESH) for n in range(3))
SECRET, SERIAL, ISSUER_ENDS_S = b"s" * 32, 7, 5000
GRANT = Grant(name="anna", expiry=9000)


def minted(*, root=ROOT, signer=ISSUER, role="issuer", mesh=MESH, roots=(), grant=GRANT, **forged):
    credential = Credential(mesh, ISSUER.peer, NO_CURVE, (role,), (), 0, ISSUER_ENDS_S, SERIAL)
    named = msgspec.structs.replace(issue(root, credential), **forged)
    description = Description(encode(grant), 0, hash_of(SECRET), named, roots)
    return text_of(sign_proof(description, signer), SECRET)


def after(*statements):
    trust = Trust(MESH)
    for said in statements:
        assert trust.take(said, seal(ROOT, said), ROOT) is Verdict.NEW
    return trust


def why_ended(text, trust, wall_s=1):
    return verify_text(text, trust, OTHER).token.why_ended(trust, wall_s * SECOND_NS)


def test_only_the_exact_text_that_an_issuer_of_the_mesh_has_signed_is_a_token():
    text = minted()
    proof = verify_text(text, after(), OTHER).proof
    wrong = [
        minted(root=OTHER), minted(signer=OTHER), minted(role="peer"), minted(mesh=OTHER.peer),
        minted(signature=bytes(64)), minted(grant=msgspec.to_builtins(GRANT) | {"only_from": "x"}),
        minted(grant=Grant(name="a/b")), text_of(proof, hash_of(SECRET)), text_of(proof, b""),
        text + "=", text + "\n", text + "é", text + "\ud800", text + "A" * TOKEN_LIMIT,
    ]  # fmt: skip
    for at, letter in enumerate(text):
        wrong += [text[:at], text[:at] + "AB"[letter == "A"] + text[at + 1 :]]
    for each in wrong:
        with pytest.raises(Refused, match=r"^Unauthorized: the token is not an access token"):
            why_ended(each, after())


def test_a_token_ends_with_its_issuer():
    assert why_ended(minted(), after()) == ""
    assert why_ended(minted(), after(), ISSUER_ENDS_S + CLOCK_TOLERANCE_S + 1) == "issuer-expired"
    for said in (Revocation(ISSUER.peer, 0, "", 0, b""), Revocation(b"", SERIAL, "", 0, b"")):
        assert why_ended(minted(), after(said)) == "issuer-revoked"


def test_a_token_ends_with_its_root_and_shows_a_new_root_to_peers_that_have_not_heard_of_it():
    trust = after(RootSucceeded(OTHER.peer, 100, consent_of(OTHER, MESH, 100)))
    retired_s, newer = 101 + CLOCK_TOLERANCE_S, minted(root=OTHER, roots=trust.successions)
    assert why_ended(minted(), trust, retired_s - 1) == ""
    assert why_ended(minted(), trust, retired_s) == "root-retired"
    assert why_ended(newer, trust, retired_s) == why_ended(newer, after(), retired_s) == ""


def test_by_default_a_grant_has_no_topics_and_only_its_principals_actors():
    keys = ("anna", "anna/7", "annabel", "bert/anna", "")
    assert [key for key in keys if GRANT.may_address("cart", key)] == ["anna", "anna/7"]
    assert not GRANT.may_publish("news")


def test_patterns_are_exact_unless_they_end_in_a_star():
    grant = Grant(name="anna", skills=("pay", "shop.*"), actors=("cart:eu:*", "*:7"))
    assert list(filter(grant.may_call, ("pay", "payout", "shop.a", "shopa"))) == ["pay", "shop.a"]
    actors = [("cart", "eu:1"), ("desk", "7"), ("cart:eu", "1"), ("desk", "77"), ("cart", "anna")]
    assert [each for each in actors if grant.may_address(*each)] == actors[:2]
