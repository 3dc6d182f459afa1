"""The electorate: a *roll* that lists the electors of an epoch, signed by the mesh's root.

A *bundle* proves a roll. It holds the encoded roll and the root's signature, in their canonical
encoding. A roll of a higher epoch, signed by the root, replaces an earlier one. Gossip has no part
in that.

The previous electors finalise a new roll in their log. If too many of them are lost for good, a
recovery roll takes over without them, on the root's signature alone. It names the block after which
it takes over.

If the mesh's root key has been rotated, its successor signs, and the bundle includes the chain of
successions. Once a peer follows a roll of a later root, it accepts no roll of an earlier root.

A restore leaves one elector, which could certify anything alone. So the restore stores the former
number of electors under a key of the strong board, where every peer can read it with the same
quorum that a vote needs. Nothing else creates the key, so a peer that has once seen it absent need
never look again.
"""

import hashlib
from collections.abc import Callable
from typing import Annotated

import msgspec

from mesh.definitions.limits import LATEST_MS, UNDECODABLE
from protocols.credentials import SUCCESSIONS_LIMIT, Succession
from protocols.identity import Keyring
from protocols.quorum import quorum, tolerated
from protocols.succession import shown
from protocols.wire import CountField, Message, PeerIdField, SignatureField, encode

ROLL_DOMAIN = "voting.roll"
ELECTORS_LIMIT = 31
BUNDLE_LIMIT = 4096
SKIPPED_LIMIT = 8
"""The most epochs that a new roll may skip, for rolls that were signed but never took effect."""
EXPECTED_KEY = "mesh/restore/electors"


class Roll(Message, frozen=True, array_like=True, tag="voting.roll"):
    """The list of the electors of one epoch. An elector's position in it is its index, or seat."""

    mesh: PeerIdField
    epoch: CountField
    electors: Annotated[
        tuple[PeerIdField, ...], msgspec.Meta(min_length=1, max_length=ELECTORS_LIMIT)
    ]

    @property
    def tolerates(self) -> int:
        """The number f of dishonest electors that this roll tolerates."""
        return tolerated(len(self.electors))

    @property
    def quorum(self) -> int:
        """The number of these electors whose votes form a quorum."""
        return quorum(len(self.electors))

    def alive(self, is_down: Callable[[bytes], bool]) -> int:
        """Return how many of the electors this peer does not consider dead."""
        return len(self.electors) - sum(map(is_down, self.electors))

    def order(self, instance: bytes) -> tuple[int, ...]:
        """Return the electors' indices in the order in which they lead an instance's views.

        The order comes from a hash, so it differs for each instance.
        """
        places = range(len(self.electors))
        return tuple(sorted(places, key=lambda place: _place(instance, place)))


class RecoveryRoll(Roll, frozen=True, array_like=True, tag="voting.recovery-roll"):
    """A roll whose electors take over because the previous ones have lost their quorum for good.

    Attributes:
        height: the height of the last block of the log that is kept.
        head: that block's digest. Any other finalised blocks from there on are discarded.
    """

    height: CountField
    head: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class RollBundle(Message, frozen=True, array_like=True, tag="voting.roll-bundle"):
    """A roll and the root's signature of it."""

    roll: Annotated[bytes, msgspec.Meta(max_length=BUNDLE_LIMIT)]
    signature: SignatureField


class LaterRollBundle(Message, frozen=True, array_like=True, tag="voting.later-roll-bundle"):
    """A roll that a successor of the first root has signed, with the chain of successions."""

    roll: Annotated[bytes, msgspec.Meta(max_length=BUNDLE_LIMIT)]
    signature: SignatureField
    roots: Annotated[
        tuple[Succession, ...], msgspec.Meta(min_length=1, max_length=SUCCESSIONS_LIMIT)
    ]


_roll_decoder = msgspec.msgpack.Decoder(Roll | RecoveryRoll)
_bundle_decoder = msgspec.msgpack.Decoder(RollBundle | LaterRollBundle)


class Root(msgspec.Struct, frozen=True):
    """The root key that signs rolls, with the proof that it is the mesh's current root.

    Attributes:
        mesh: the mesh's id, the key of its first root.
        keyring: signs as the current root.
        roots: the successions from the first root to this one; empty if it is the first.
    """

    mesh: bytes
    keyring: Keyring
    roots: tuple[Succession, ...] = ()


def make_bundle(root: Root, epoch: int, electors: tuple[bytes, ...]) -> bytes:
    """Sign a roll of `electors` for `epoch` with the root key, and return its bundle."""
    return _signed(root, Roll(root.mesh, epoch, electors))


def make_recovery(
    root: Root, epoch: int, electors: tuple[bytes, ...], height: int, head: bytes
) -> bytes:
    """Sign a recovery roll that takes over after the block `head`, and return its bundle."""
    return _signed(root, RecoveryRoll(root.mesh, epoch, electors, height, head))


def _signed(root: Root, roll: Roll) -> bytes:
    assert 0 < len(roll.electors) <= ELECTORS_LIMIT, "1 to 31 electors"
    assert len(set(roll.electors)) == len(roll.electors), "each once"
    body = encode(roll)
    signature = root.keyring.sign(ROLL_DOMAIN, body)
    if root.roots:
        return encode(LaterRollBundle(body, signature, root.roots))
    return encode(RollBundle(body, signature))


def open_bundle(bundle: bytes, mesh: bytes, keyring: Keyring) -> Roll | None:
    """Verify a bundle and return its roll, or None unless a root of this mesh has signed it."""
    try:
        found = _bundle_decoder.decode(bundle)
        roll = _roll_decoder.decode(found.roll)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    if encode(found) != bundle or encode(roll) != found.roll:
        return None
    if roll.mesh != mesh or len(set(roll.electors)) != len(roll.electors):
        return None
    author = mesh
    if isinstance(found, LaterRollBundle):
        roots = list(shown(found.roots, mesh, {mesh: None}, keyring))
        if len(roots) != 1 + len(found.roots):
            return None
        author = roots[-1]
    return roll if keyring.verify(ROLL_DOMAIN, author, found.roll, found.signature) else None


def is_outdated(bundle: bytes, today: bytes) -> bool:
    """Return whether an earlier root signed `bundle` than signed the current bundle `today`.

    Both must have been verified. A replaced root key is not trusted, as anybody may have it.
    """
    return _generation(bundle) < (_generation(today) if today else 0)


def _generation(bundle: bytes) -> int:
    """Return how many roots preceded the one that signed a bundle."""
    found = _bundle_decoder.decode(bundle)
    return len(found.roots) if isinstance(found, LaterRollBundle) else 0


def may_follow(later: Roll, today: Roll) -> bool:
    """Return whether the epoch of `later` is close enough after `today` to be its successor.

    A recovery roll's epoch is further ahead than that. Electors that were lost before a recovery
    and come back know nothing of it. If they accepted a roll from after the recovery, they would
    continue the log that it abandoned.
    """
    return today.epoch < later.epoch <= today.epoch + 1 + SKIPPED_LIMIT


def electors_in(bundle: bytes) -> tuple[bytes, ...]:
    """Return the electors in a bundle that has already been verified."""
    roll: Roll = _roll_decoder.decode(_bundle_decoder.decode(bundle).roll)
    return roll.electors


class ExpectedElectors(msgspec.Struct, frozen=True):
    """The value of `EXPECTED_KEY`: the number of electors that the mesh had before a restore.

    Votes wait for them until `until_ms`, which is 0 if the number is only a guess. Releases up to
    0.6 replace the default by a date.
    """

    electors: Annotated[int, msgspec.Meta(ge=1, le=ELECTORS_LIMIT)]
    until_ms: CountField = LATEST_MS


def expected_in(value: bytes | None) -> ExpectedElectors | None:
    """Decode the value of `EXPECTED_KEY`, or return None if it is absent or invalid.

    Any member can write the key, so an invalid value is not an error.
    """
    try:
        return msgspec.msgpack.decode(value, type=ExpectedElectors) if value else None
    except UNDECODABLE:
        return None


def _place(instance: bytes, place: int) -> bytes:
    return hashlib.sha256(b"stigmesh/voting.leader/1\x00" + instance + bytes([place])).digest()
