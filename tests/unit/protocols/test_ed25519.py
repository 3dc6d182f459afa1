"""A peer accepts the signatures that OpenSSL accepts, as earlier releases do, and no others."""

import hashlib
import pickle
from itertools import product

import nacl.bindings
import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from protocols import ed25519

ORDER = 2**252 + 27742317777372353535851937790883648493
NEUTRAL = bytes.fromhex("01" + "00" * 31)
SMALL_POINTS = (
    NEUTRAL,
    bytes.fromhex("ec" + "ff" * 30 + "7f"),
    bytes(32),
    bytes.fromhex("c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a"),
)
"""Points of the orders 1, 2, 4 and 8."""
NEUTRAL_RESPELT = bytes.fromhex("ee" + "ff" * 30 + "7f")


def point(scalar, small):
    if not scalar:
        return small
    multiple = nacl.bindings.crypto_scalarmult_ed25519_base_noclamp(scalar.to_bytes(32, "little"))
    return nacl.bindings.crypto_core_ed25519_add(multiple, small)


def odd_signatures():
    """Yield keys, signatures and messages with every mix of small orders and second encodings."""
    parts = [(scalar, point(scalar, small)) for scalar in (0, 77) for small in SMALL_POINTS]
    parts.append((0, NEUTRAL_RESPELT))
    for (secret, key), (nonce, commitment), number in product(parts, parts, range(8)):
        message = bytes([number])
        challenge = int.from_bytes(hashlib.sha512(commitment + key + message).digest(), "little")
        response = (nonce + challenge * secret) % ORDER
        for written in (response, response + ORDER):
            yield key, commitment + written.to_bytes(32, "little"), message


def openssl_accepts(key, signature, message):
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except InvalidSignature:
        return False
    return True


def test_odd_signatures_are_judged_as_by_openssl():
    cases = list(odd_signatures())
    expected = [openssl_accepts(*case) for case in cases]
    assert set(expected) == {False, True}
    assert [ed25519.is_valid(*case) for case in cases] == expected


@pytest.fixture
def unloaded():
    ed25519._libsodium.cache_clear()  # noqa: SLF001
    yield
    ed25519._libsodium.cache_clear()  # noqa: SLF001


def test_a_libsodium_that_accepts_more_is_not_used(unloaded, monkeypatch):
    monkeypatch.setattr(nacl.bindings, "crypto_sign_open", lambda signed, key: b"")
    assert not ed25519.is_valid(ed25519.PROBE_KEY, ed25519.PROBE_SIGNATURE, b"")


def test_the_probe_is_wrong_only_by_a_point_of_small_order():
    key, (commitment, response) = ed25519.PROBE_KEY, (
        ed25519.PROBE_SIGNATURE[:32], ed25519.PROBE_SIGNATURE[32:],
    )  # fmt: skip
    digest = hashlib.sha512(commitment + key).digest()
    challenge = nacl.bindings.crypto_core_ed25519_scalar_reduce(digest)
    expected = nacl.bindings.crypto_core_ed25519_add(
        commitment, nacl.bindings.crypto_scalarmult_ed25519_noclamp(challenge, key)
    )
    assert point(int.from_bytes(response, "little"), SMALL_POINTS[1]) == expected


@pytest.mark.parametrize("message", [b"", b"a vote", bytes(1000)])
def test_a_signature_is_the_one_that_openssl_makes(message):
    private = Ed25519PrivateKey.from_private_bytes(seed := bytes(range(32)))
    key, sign = ed25519.signer(seed)
    assert (key, sign(message)) == (private.public_key().public_bytes_raw(), private.sign(message))
    with pytest.raises((AttributeError, pickle.PicklingError)):
        pickle.dumps(sign)
