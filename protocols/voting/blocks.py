"""The contents of the log: signed orders, in a chain of blocks.

An *order* is a batch of actions that one peer submits. It is signed, so that no leader can invent
or change one. A peer's order numbers grow. It has one order under way at a time, and its next order
replaces that one. A block has a height, the digest of the previous block, a time, and at most one
order of each submitter. Every `STATE_EVERY` heights, a block also has the digest of the ledger's
state before it. A quorum has then finalised a snapshot from which a lagging elector can start.

Log time follows the wall clocks. A block's time is later than its parent's, and at most
`CLOCK_SLACK_MS` ahead of the clock of an elector that notarises it. So at least one honest
elector's clock had nearly reached it, and log time never runs backwards.

Versions and fencing tokens are numbered by log time. Unlike heights, they therefore keep growing
when a recovery or a restored backup has lost the end of the log.

An order has up to 64 actions. If more than f clocks are wrong, leases expire early or late, but no
two holders get the same fencing token. An elector that is over 128 blocks behind starts from a
finalised *snapshot*, and reports its own skipped order as `unknown`.
"""

import hashlib
from collections.abc import Sequence
from typing import Annotated

import msgspec

from mesh.definitions.limits import UNDECODABLE
from protocols.credentials import CHAIN_LIMIT, CredentialRefused, decode_chain
from protocols.errors import Malformed
from protocols.identity import Keyring
from protocols.machine import SECOND_NS
from protocols.succession import verify_founded
from protocols.voting.electorate import BUNDLE_LIMIT
from protocols.voting.ledger import PARTS_LIMIT, Action, Transact
from protocols.voting.panels import Pledge, Reveal
from protocols.wire import CountField, Message, PeerIdField, SignatureField, encode

ORDER_DOMAIN = "voting.order"
HEIGHT_DOMAIN = b"stigmesh/voting.log/1\x00"
ACTIONS_LIMIT = 64
"""The most actions in one order."""
ORDER_LIMIT = 16 * 1024 + CHAIN_LIMIT
"""The most bytes in an encoded order, with its submitter's credential."""
BLOCK_LIMIT = 56 * 1024
"""The most bytes in an encoded block, which is sent in one message."""
ORDERS_LIMIT = 31
TOKENS_PER_MS = 2048
"""Enough for the actions of a full block. Tokens stay exact in JSON (53 bits) until 2109."""
TOKENS_PER_HEIGHT = 1 << 16
STATE_EVERY = 64
CLOCK_SLACK_MS = 1_000
EXCLUSIVE_PREFIX = "tasks/"
"""The prefix of exclusive tasks' leases, which only task leaders may request (`leases.py`)."""
GENESIS = b"\x00" * 32
"""The parent digest of the first block."""

OrderField = Annotated[bytes, msgspec.Meta(max_length=ORDER_LIMIT)]


class Order(Message, frozen=True, array_like=True, tag="voting.order"):
    """A numbered batch of actions that one peer signs and submits to the log.

    `credential` is the submitter's credential chain. It is empty if the ledger already knows the
    submitter.
    """

    submitter: PeerIdField
    number: CountField
    actions: Annotated[tuple[Action, ...], msgspec.Meta(min_length=1, max_length=ACTIONS_LIMIT)]
    credential: Annotated[bytes, msgspec.Meta(max_length=CHAIN_LIMIT)] = b""


class SignedOrder(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An encoded `Order` with its submitter's signature, as messages and blocks carry it."""

    body: OrderField
    signature: SignatureField


class Block(Message, frozen=True, array_like=True, tag="voting.timed-block"):
    """The orders that the electors finalise at one height, with the log time and parent digest."""

    height: CountField
    parent: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    time_ms: CountField
    state: Annotated[bytes, msgspec.Meta(max_length=32)]
    orders: Annotated[tuple[SignedOrder, ...], msgspec.Meta(max_length=ORDERS_LIMIT)]
    electorate: Annotated[bytes, msgspec.Meta(max_length=BUNDLE_LIMIT)] = b""
    """The bundle of a new roll, whose electors decide all heights after this one; usually empty."""

    @property
    def tokens(self) -> range:
        """The range of numbers from which the block's actions get versions and fencing tokens."""
        return range(self.time_ms * TOKENS_PER_MS, (self.time_ms + 1) * TOKENS_PER_MS)


class LegacyBlock(Block, frozen=True, array_like=True, tag="voting.block"):
    """A block that an earlier release proposed, which must have the same results as it had then."""

    @property
    def tokens(self) -> range:
        """The range of versions and fencing tokens, derived from the height instead of the time."""
        return range(self.height * TOKENS_PER_HEIGHT, (self.height + 1) * TOKENS_PER_HEIGHT)


_actions_decoder = msgspec.msgpack.Decoder(tuple[Action, ...])
_order_decoder = msgspec.msgpack.Decoder(Order)
_block_decoder: msgspec.msgpack.Decoder[Block] = msgspec.msgpack.Decoder(Block | LegacyBlock)


def instance_of(epoch: int, height: int) -> bytes:
    """Return the name of the Simplex instance that decides a height in an epoch."""
    return hashlib.sha256(HEIGHT_DOMAIN + encode((epoch, height))).digest()


def sign_order(
    keyring: Keyring, number: int, actions: tuple[Action, ...], credential: bytes = b""
) -> SignedOrder:
    """Encode an order of this peer's actions, and sign it."""
    body = encode(Order(keyring.peer, number, actions, credential))
    return SignedOrder(body, keyring.sign(ORDER_DOMAIN, body))


def read_order(signed: SignedOrder) -> Order:
    """Decode an order whose signature has already been verified."""
    return _order_decoder.decode(signed.body)


def open_order(signed: SignedOrder, keyring: Keyring) -> Order | None:
    """Decode and verify an order. Return None if it is malformed or its signature is wrong."""
    try:
        order = read_order(signed)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    if not keyring.verify(ORDER_DOMAIN, order.submitter, signed.body, signed.signature):
        return None
    return order


def are_readable(actions: bytes) -> bool:
    """Return whether encoded actions are within their limits, so that electors can decode them."""
    try:
        _actions_decoder.decode(actions)
    except UNDECODABLE:
        return False
    return True


def is_reserved(action: Action) -> bool:
    """Return whether clients may not submit an action: one for a lot, or for a task's lease."""
    if isinstance(action, Transact):
        return False
    return isinstance(action, Pledge | Reveal) or action.name.startswith(EXCLUSIVE_PREFIX)


def values_of(actions: Sequence[Action]) -> int:
    """Return how many stored values the results of these actions can contain at most."""
    asked = (each for each in actions if isinstance(each, Transact))
    return sum(max(len(each.checks), len(each.reads)) for each in asked)


def is_open_to_outsiders(actions: Sequence[Action]) -> bool:
    """Return whether a peer that is not an elector may submit these actions.

    None may be reserved, and their results must fit into one message.
    """
    return values_of(actions) <= PARTS_LIMIT and not any(map(is_reserved, actions))


def was_admitted(order: Order, mesh: bytes, keyring: Keyring) -> bool:
    """Return whether an order's credential shows that its submitter was ever admitted to the mesh.

    The answer is the same at every elector and at every time. Neither a clock nor anything that
    only some electors know may decide whether a block is valid.
    """
    try:
        _, issuer, peer = decode_chain(order.credential)
        at_s = max(issuer.not_before_s, peer.not_before_s)
        found = verify_founded(order.credential, mesh, at_s * SECOND_NS, keyring)
    except (Malformed, CredentialRefused):
        return False
    return found.subject == order.submitter


def decode_block(payload: bytes) -> Block | None:
    """Decode a block, or return None if it is too large, malformed or not encoded canonically."""
    if len(payload) > BLOCK_LIMIT:
        return None
    try:
        block = _block_decoder.decode(payload)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    return block if encode(block) == payload else None
