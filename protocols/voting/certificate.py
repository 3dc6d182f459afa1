"""Certificates: proofs of a ballot's decision that anybody can verify later.

docs/contribute/certificate.md has the format for other languages, with test vectors in
``tests/compatibility/conformance/``. In short, both are MessagePack in its shortest form:

    file         [tag, certificate, bundle, question, options, texts]
    certificate  [tag, request, answers, draw, status, choice, margin, proof]

Every byte is covered. The request hashes to the ballot's id, which every signature names. The
proof's q signatures finalise the draw (a panel's lot, or nothing) and the answers. The answers
carry their voters' own signatures, which are all checked. The verifier recounts the status, choice
and margin. The bundle's signatures lead back to the mesh's root. The question, options and texts
must hash to what the request and the answers name, and a text that no voter chose is refused.
Encoding the decoded file must give the same bytes, so nothing can be appended, repeated or written
in another way.
"""

import itertools
from typing import Annotated, TypeVar

import msgspec

from mesh.definitions.quantities import size_text
from protocols.errors import MeshError
from protocols.identity import Keyring
from protocols.voting import requests
from protocols.voting.answers import (
    SET_LIMIT,
    AnswerSet,
    SignedAnswer,
    decode_set,
    hashes_in,
    set_fault,
)
from protocols.voting.counting.parties import tally_for
from protocols.voting.electorate import Roll, electors_in, open_bundle
from protocols.voting.normalising import ANSWER_LIMIT, choice_of
from protocols.voting.panels import LOT_BYTES, panel_of
from protocols.voting.requests import QUESTION_LIMIT, REQUEST_LIMIT, Request, ballot_id
from protocols.voting.rules import Tally
from protocols.voting.votes import FINALISE, Proof, decode_proof, digest_of, is_proof
from protocols.wire import Message, encode

CERTIFICATE_LIMIT = 6 * 1024
"""Bytes of a certificate with 31 electors, beside bundle, question, texts and sources."""
BUNDLE_LIMIT = 256 * 1024
FILE_LIMIT = 512 * 1024
TEXTS_LIMIT = 128


class Certificate(Message, frozen=True, array_like=True, tag="stigmesh.certificate.1"):
    """A ballot's request, its finalised answers, their outcome, and the quorum's finalisation."""

    request: Annotated[bytes, msgspec.Meta(max_length=REQUEST_LIMIT)]
    answers: Annotated[bytes, msgspec.Meta(max_length=SET_LIMIT)]
    draw: Annotated[bytes, msgspec.Meta(max_length=LOT_BYTES)]
    status: Annotated[str, msgspec.Meta(max_length=16)]
    choice: Annotated[bytes, msgspec.Meta(max_length=32)]
    margin: Annotated[int, msgspec.Meta(ge=0, le=31)]
    proof: Annotated[bytes, msgspec.Meta(max_length=CERTIFICATE_LIMIT)]


TextField = Annotated[bytes, msgspec.Meta(max_length=ANSWER_LIMIT)]
TextsField = Annotated[tuple[TextField, ...], msgspec.Meta(max_length=TEXTS_LIMIT)]


class CertificateFile(Message, frozen=True, array_like=True, tag="stigmesh.decision.1"):
    """A certificate with all that is needed to check and to read it."""

    certificate: Annotated[bytes, msgspec.Meta(max_length=SET_LIMIT + 2 * CERTIFICATE_LIMIT)]
    bundle: Annotated[bytes, msgspec.Meta(max_length=BUNDLE_LIMIT)]
    question: Annotated[bytes, msgspec.Meta(max_length=QUESTION_LIMIT)]
    options: TextsField
    texts: TextsField


class CertificateRefused(MeshError):
    """A certificate's file failed verification. The message says what is wrong with it."""


class Decision(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of a verified certificate.

    Attributes:
        ballot: the ballot's id.
        request: what was asked.
        electors: the electorate, in the order of its roll.
        voters: the indices of those that could vote.
        lot: the seed that selected the panel of voters; empty if all electors vote.
        signers: the indices of those that finalised.
        answers: what each voter said.
        tally: the count, and how sure its outcome is.
        question: the encoded input.
        options: what could be answered; empty for anything.
        texts: the answers behind choices, as far as the file has them.
    """

    ballot: bytes
    request: Request
    electors: tuple[bytes, ...]
    voters: tuple[int, ...]
    lot: bytes
    signers: tuple[int, ...]
    answers: AnswerSet
    tally: Tally
    question: bytes
    options: tuple[bytes, ...]
    texts: dict[bytes, bytes]


_certificate_decoder = msgspec.msgpack.Decoder(Certificate)
_file_decoder = msgspec.msgpack.Decoder(CertificateFile)


def make_certificate(
    request: bytes, answers: bytes, draw: bytes, tally: Tally, proof: bytes
) -> bytes:
    """Encode a certificate from a request, its finalised answers, their tally and the proof."""
    return encode(
        Certificate(request, answers, draw, tally.status, tally.choice, tally.margin, proof)
    )


def make_file(
    certificate: bytes,
    bundle: bytes,
    question: bytes,
    options: tuple[bytes, ...],
    texts: dict[bytes, bytes],
    answers: AnswerSet,
) -> bytes:
    """Encode a certificate's file in canonical order, without texts that nobody chose."""
    chosen = hashes_in(answers)
    kept = tuple(texts[choice] for choice in sorted(chosen & texts.keys()))
    return encode(CertificateFile(certificate, bundle, question, options, kept))


def without_texts(data: bytes) -> bytes:
    """Strip the input, options and answer texts from a verified file.

    The result no longer verifies, but `answers_of` can still read it.
    """
    file = _decode(_file_decoder, data, "the file")
    return encode(CertificateFile(file.certificate, file.bundle, b"", (), ()))


def answers_of(data: bytes, peer: bytes) -> tuple[SignedAnswer, ...]:
    """Return an elector's answers from a file that was verified before."""
    file = _decode(_file_decoder, data, "the file")
    found = _decode(_certificate_decoder, file.certificate, "the certificate")
    electors = electors_in(file.bundle)
    answered = {electors[each.elector]: each for each in decode_set(found.answers) or ()}
    return answered[peer].answers if peer in answered else ()


def request_in(data: bytes) -> Request | None:
    """Return the request from a file that was verified before."""
    file = _decode(_file_decoder, data, "the file")
    found = _decode(_certificate_decoder, file.certificate, "the certificate")
    return requests.decode_request(found.request)


def verify(data: bytes, mesh: bytes, keyring: Keyring) -> Decision:
    """Verify a certificate's file, and return the decision that it proves.

    Args:
        data: the file.
        mesh: the mesh's id, which is its first root's public key.
        keyring: verifies; it signs nothing.

    Raises:
        CertificateRefused: the file is invalid, and the message says why.
    """
    if len(data) > FILE_LIMIT:
        raise CertificateRefused(
            f"a file of {size_text(len(data), FILE_LIMIT)} is over the limit of "
            f"{size_text(FILE_LIMIT)}"
        )
    file = _decode(_file_decoder, data, "the file")
    found = _decode(_certificate_decoder, file.certificate, "the certificate")
    request = requests.decode_request(found.request)
    if request is None:
        raise CertificateRefused("its request is not valid")
    roll = open_bundle(file.bundle, mesh, keyring)
    if roll is None:
        raise CertificateRefused(
            "its electorate is not one that this mesh's root and its electors have signed"
        )
    if roll.epoch != request.epoch:
        raise CertificateRefused("its request and its electorate have different epochs")
    return _verified(file, found, request, roll, keyring)


def _verified(
    file: CertificateFile,
    found: Certificate,
    request: Request,
    roll: Roll,
    keyring: Keyring,
) -> Decision:
    ballot, electors = ballot_id(found.request), roll.electors
    if len(found.draw) != (LOT_BYTES if request.panel else 0) or request.panel >= len(electors):
        raise CertificateRefused("its panel is not a valid random draw from its electorate")
    voters = panel_of(found.draw, len(electors), request.panel)
    answers = decode_set(found.answers)
    if answers is None:
        raise CertificateRefused("its answers are not in the canonical encoding")
    fault = set_fault(keyring, electors, voters, (request.epoch, ballot), request, answers)
    if fault is not None:
        raise CertificateRefused(fault)
    payload = found.draw + found.answers
    proof = _finalisation(roll, ballot, payload, found.proof, keyring)
    if proof is None:
        raise CertificateRefused("its answers were not finalised by a quorum of its electorate")
    tally = tally_for(request, electors, len(voters), answers)
    if (found.status, found.choice, found.margin) != (tally.status, tally.choice, tally.margin):
        raise CertificateRefused("its outcome does not follow from its answers")
    _check_texts(file, request, answers)
    return Decision(
        ballot=ballot, request=request, electors=tuple(electors), voters=voters, lot=found.draw,
        signers=tuple(elector for elector, _ in proof.signatures), answers=answers, tally=tally,
        question=file.question,
        options=file.options, texts={choice_of(text): text for text in file.texts},
    )  # fmt: skip


def _finalisation(
    roll: Roll, ballot: bytes, payload: bytes, encoded: bytes, keyring: Keyring
) -> Proof | None:
    """Check every signature of a quorum's finalisation, and return the proof or None."""
    proof = decode_proof(encoded)
    if proof is None or proof.phase != FINALISE or proof.digest != digest_of(payload):
        return None
    return proof if is_proof(proof, roll.epoch, ballot, roll.electors, keyring) else None


def _check_texts(file: CertificateFile, request: Request, answers: AnswerSet) -> None:
    if requests.question_hash(file.question) != request.question:
        raise CertificateRefused("its question does not match the request")
    has_options = bool(request.options or file.options)
    if has_options and requests.options_fault(request, file.options) is not None:
        raise CertificateRefused("its options do not match the request")
    chosen = hashes_in(answers)
    choices = [choice_of(text) for text in file.texts]
    if any(one >= other for one, other in itertools.pairwise(choices)) or set(choices) - chosen:
        raise CertificateRefused(
            "it contains an answer text that nobody chose, or its texts are out of order"
        )


_T = TypeVar("_T", bound=Message)


def _decode(decoder: msgspec.msgpack.Decoder[_T], data: bytes, what: str) -> _T:
    """Decode bytes, and refuse any encoding but the canonical one.

    Raises:
        CertificateRefused: the bytes do not decode, or are not canonical.
    """
    try:
        found = decoder.decode(data)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise CertificateRefused(f"{what} does not decode: {error}") from None
    if encode(found) != data:
        raise CertificateRefused(
            f"{what} is not in the canonical encoding, and may contain extra data"
        )
    return found
