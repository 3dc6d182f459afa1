"""What is put in order: orders, in blocks that follow one another.

An order is a batch of actions that one peer asks for, signed, so that no leader can make
one up or change one. Its number grows; a peer has one order under way at a time, and the
next replaces it. A block has a height, the digest of the block before it, a time and at most
one order of each submitter. Every `STATE_EVERY` heights it has the digest of the ledger's state
before it, so that a quorum has then finalised what a lagging elector may start from.

Log time follows wall clocks: a block's is later than its parent's and at most `CLOCK_SLACK_MS`
ahead of the clock of an elector that notarises it. So at least one honest elector's clock had
nearly reached it, and it never runs backwards.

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
"""Actions in one order."""
ORDER_LIMIT = 16 * 1024 + CHAIN_LIMIT
"""Bytes of an encoded order, with its submitter's credential."""
BLOCK_LIMIT = 56 * 1024
"""Bytes of an encoded block; it travels whole."""
ORDERS_LIMIT = 31
TOKENS_PER_MS = 2048
"""Enough for the actions of a full block. Tokens stay exact in JSON (53 bits) until 2109."""
TOKENS_PER_HEIGHT = 1 << 16
STATE_EVERY = 64
CLOCK_SLACK_MS = 1_000
EXCLUSIVE_PREFIX = "tasks/"
"""Leases that begin so keep exclusive tasks apart, and are custodians' alone (`leases.py`)."""
GENESIS = b"\x00" * 32
"""What the first block follows."""

OrderField = Annotated[bytes, msgspec.Meta(max_length=ORDER_LIMIT)]


class Order(Message, frozen=True, array_like=True, tag="voting.order"):
    """What its submitter signs.

    `credential` is its credential chain; empty where the ledger remembers it.
    """

    submitter: PeerIdField
    number: CountField
    actions: Annotated[tuple[Action, ...], msgspec.Meta(min_length=1, max_length=ACTIONS_LIMIT)]
    credential: Annotated[bytes, msgspec.Meta(max_length=CHAIN_LIMIT)] = b""


class SignedOrder(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An order as it travels, and as it stands in a block."""

    body: OrderField
    signature: SignatureField


class Block(Message, frozen=True, array_like=True, tag="voting.timed-block"):
    """What is finalised at one height."""

    height: CountField
    parent: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    time_ms: CountField
    state: Annotated[bytes, msgspec.Meta(max_length=32)]
    orders: Annotated[tuple[SignedOrder, ...], msgspec.Meta(max_length=ORDERS_LIMIT)]
    electorate: Annotated[bytes, msgspec.Meta(max_length=BUNDLE_LIMIT)] = b""
    """The bundle of a later epoch, which settles all heights after this one."""

    @property
    def tokens(self) -> range:
        """The numbers from which its actions get their versions and fencing tokens."""
        return range(self.time_ms * TOKENS_PER_MS, (self.time_ms + 1) * TOKENS_PER_MS)


class LegacyBlock(Block, frozen=True, array_like=True, tag="voting.block"):
    """A block that an earlier release proposed, which must have the same results as it had then."""

    @property
    def tokens(self) -> range:
        """The numbers for its actions, which come from its height."""
        return range(self.height * TOKENS_PER_HEIGHT, (self.height + 1) * TOKENS_PER_HEIGHT)


_actions_decoder = msgspec.msgpack.Decoder(tuple[Action, ...])
_order_decoder = msgspec.msgpack.Decoder(Order)
_block_decoder: msgspec.msgpack.Decoder[Block] = msgspec.msgpack.Decoder(Block | LegacyBlock)


def instance_of(epoch: int, height: int) -> bytes:
    """The name of the Simplex instance that settles a height."""
    return hashlib.sha256(HEIGHT_DOMAIN + encode((epoch, height))).digest()


def sign_order(
    keyring: Keyring, number: int, actions: tuple[Action, ...], credential: bytes = b""
) -> SignedOrder:
    """An order of this peer's."""
    body = encode(Order(keyring.peer, number, actions, credential))
    return SignedOrder(body, keyring.sign(ORDER_DOMAIN, body))


def read_order(signed: SignedOrder) -> Order:
    """The order within one that was opened before."""
    return _order_decoder.decode(signed.body)


def open_order(signed: SignedOrder, keyring: Keyring) -> Order | None:
    """The order within; None where it is none, or not signed by whom it names."""
    try:
        order = read_order(signed)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    if not keyring.verify(ORDER_DOMAIN, order.submitter, signed.body, signed.signature):
        return None
    return order


def are_readable(actions: bytes) -> bool:
    """Whether encoded actions are within their limits: nobody reads an order with others."""
    try:
        _actions_decoder.decode(actions)
    except UNDECODABLE:
        return False
    return True


def is_reserved(action: Action) -> bool:
    """Whether only peers ask for it, and no client: lots, and leases of exclusive tasks."""
    if isinstance(action, Transact):
        return False
    return isinstance(action, Pledge | Reveal) or action.name.startswith(EXCLUSIVE_PREFIX)


def values_of(actions: Sequence[Action]) -> int:
    """How many values their results may hold."""
    asked = (each for each in actions if isinstance(each, Transact))
    return sum(max(len(each.checks), len(each.reads)) for each in asked)


def is_open_to_outsiders(actions: Sequence[Action]) -> bool:
    """Whether peers that are no electors may ask for it: what it reads has to travel."""
    return values_of(actions) <= PARTS_LIMIT and not any(map(is_reserved, actions))


def was_admitted(order: Order, mesh: bytes, keyring: Keyring) -> bool:
    """Whether an order shows that its submitter was admitted to the mesh, at any time.

    It tells the same to everybody and for ever: no clock, and nothing else that one elector knows
    and another does not, may decide whether a block is sound.
    """
    try:
        _, issuer, peer = decode_chain(order.credential)
        at_s = max(issuer.not_before_s, peer.not_before_s)
        found = verify_founded(order.credential, mesh, at_s * SECOND_NS, keyring)
    except (Malformed, CredentialRefused):
        return False
    return found.subject == order.submitter


def decode_block(payload: bytes) -> Block | None:
    """A block in its one encoding; None where it is none."""
    if len(payload) > BLOCK_LIMIT:
        return None
    try:
        block = _block_decoder.decode(payload)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    return block if encode(block) == payload else None
