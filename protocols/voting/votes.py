"""The votes that electors sign in Simplex, and the proofs that a quorum has signed one.

A vote names the epoch, the instance, the view, the phase and the digest of a payload (empty in a
vote to nullify). It is signed under a domain of its own. A proof is q votes that differ only in
their signer, in the order of the electors: a notarisation, a nullification or a finalisation.
"""

import hashlib
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated

import msgspec

from protocols.identity import Keyring
from protocols.quorum import quorum
from protocols.wire import CountField, Message, SignatureField, encode

VOTE_DOMAIN = "voting.mark"
PAYLOAD_DOMAIN = b"stigmesh/voting.payload/1\x00"
NOTARISE, NULLIFY, FINALISE = "notarise", "nullify", "finalise"
PHASES = (NOTARISE, NULLIFY, FINALISE)
NOTHING = b""
"""The digest of a nullified view."""

_OPPOSITE = {NULLIFY: FINALISE, FINALISE: NULLIFY}

InstanceField = Annotated[bytes, msgspec.Meta(min_length=1, max_length=32)]
DigestField = Annotated[bytes, msgspec.Meta(max_length=32)]
PhaseField = Annotated[str, msgspec.Meta(max_length=16)]
ElectorField = Annotated[int, msgspec.Meta(ge=0, lt=31)]


class Vote(Message, frozen=True, array_like=True, tag="voting.mark"):
    """The body that an elector signs to notarise, nullify or finalise in a view of an instance."""

    epoch: CountField
    instance: InstanceField
    view: CountField
    phase: PhaseField
    digest: DigestField


class SignedVote(msgspec.Struct, frozen=True, gc=False):
    """One elector's vote with its signature, in an instance that the context identifies."""

    elector: int
    view: int
    phase: str
    digest: bytes
    signature: bytes


class Proof(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A quorum's signatures of the same vote: a notarisation, nullification or finalisation."""

    view: CountField
    phase: PhaseField
    digest: DigestField
    signatures: Annotated[
        tuple[tuple[ElectorField, SignatureField], ...], msgspec.Meta(max_length=31)
    ]


_decoder = msgspec.msgpack.Decoder(Proof)


def digest_of(payload: bytes) -> bytes:
    """Return the hash by which votes refer to a payload."""
    return hashlib.sha256(PAYLOAD_DOMAIN + payload).digest()


def is_vote(
    keyring: Keyring,
    author: bytes,
    epoch: int,
    instance: bytes,
    view: int,
    phase: str,
    digest: bytes,
    signature: bytes,
) -> bool:
    """Return whether `signature` is the signature by `author` of the vote with these fields."""
    body = encode(Vote(epoch, instance, view, phase, digest))
    return keyring.verify(VOTE_DOMAIN, author, body, signature)


def make_proof(
    view: int, phase: str, digest: bytes, signatures: Mapping[int, bytes], needed: int
) -> Proof:
    """Build a proof from exactly `needed` of the signatures, those of the lowest indices."""
    first = itertools.islice(sorted(signatures.items()), needed)
    return Proof(view, phase, digest, tuple(first))


def decode_proof(data: bytes) -> Proof | None:
    """Decode a proof, or return None if it is malformed or not encoded canonically."""
    try:
        proof = _decoder.decode(data)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    return proof if encode(proof) == data else None


def is_proof(
    proof: Proof, epoch: int, instance: bytes, electors: Sequence[bytes], keyring: Keyring
) -> bool:
    """Return whether a proof is well formed, and validly signed by a quorum of `electors`.

    Every signature in it is checked, including any beyond the quorum.
    """
    signers = [elector for elector, _ in proof.signatures]
    if proof.phase not in PHASES or len(signers) < quorum(len(electors)):
        return False
    if len(proof.digest) != (0 if proof.phase == NULLIFY else 32):
        return False
    if any(one >= other for one, other in itertools.pairwise(signers)):
        return False
    if signers[-1] >= len(electors):
        return False
    body = encode(Vote(epoch, instance, proof.view, proof.phase, proof.digest))
    return all(
        keyring.verify(VOTE_DOMAIN, electors[elector], body, signature)
        for elector, signature in proof.signatures
    )


def opposite_of(phase: str) -> str:
    """Return the phase that a vote in `phase` excludes in the same view, or "" if there is none.

    An honest elector never both nullifies and finalises a view.
    """
    return _OPPOSITE.get(phase, "")


def votes_in(proof: Proof) -> Iterator[SignedVote]:
    """Yield the individual signed votes that make up a proof."""
    for elector, signature in proof.signatures:
        yield SignedVote(elector, proof.view, proof.phase, proof.digest, signature)


def is_signed(
    vote: SignedVote, epoch: int, instance: bytes, electors: Sequence[bytes], keyring: Keyring
) -> bool:
    """Return whether a vote is well formed, and signed by the elector that it names."""
    if not 0 <= vote.elector < len(electors) or vote.phase not in PHASES:
        return False
    if len(vote.digest) != (0 if vote.phase == NULLIFY else 32):
        return False
    author, what = electors[vote.elector], (vote.view, vote.phase, vote.digest)
    return is_vote(keyring, author, epoch, instance, *what, vote.signature)
