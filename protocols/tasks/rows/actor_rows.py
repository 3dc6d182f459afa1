r"""The rows in which a partition keeps its actors; see docs/reference/formats.md.

    A/ADDRESS            an `Actor`
    Q/HASH\0TICKET       the id of a turn that waits for the actor's key
    E/TIME ADDRESS       an actor that may have expired by that time
    M/NUMBER ...         an actor's memory (`actors/memory.py`)

An actor without memory and without unfinished turns has no row at all.
"""

from hashlib import blake2b

import msgspec

from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import Address
from protocols.tasks.parameters import NEVER
from protocols.tasks.rows.index import NUMBER_LENGTH, number_key
from protocols.tasks.rows.prefixes import mark_discarded
from protocols.tasks.rows.rows import PartitionRows
from protocols.wire import encode

ACTORS, MAILBOXES, EXPIRIES, MEMORIES = b"A/", b"Q/", b"E/", b"M/"


class Actor(msgspec.Struct, array_like=True):
    """The state of one actor.

    Attributes:
        holder: The id of the turn that holds the key, or "".
        queued: How many turns wait for the key.
        turns: How many turns hold the key, wait for it or have released it.
        ticket: The last place in the mailbox that was given out.
        memory: The number under which its memory is stored, or 0 if it has none.
        revision: How often that memory has been changed.
        size: The bytes of the names and values in that memory.
        used_wall_ns: When its last turn arrived or ended.
        expire_ms: How long it may be idle, or 0 for ever.
        expiry_wall_ns: The time of its row in `EXPIRIES`, or 0. It may be too early.
        interrupter: The id of the newest interrupting call while it waits to start, or "".
    """

    holder: str = ""
    queued: int = 0
    turns: int = 0
    ticket: int = 0
    memory: int = 0
    revision: int = 0
    size: int = 0
    used_wall_ns: int = 0
    expire_ms: int = 0
    expiry_wall_ns: int = 0
    interrupter: str = ""

    @property
    def expires_wall_ns(self) -> int:
        """When the idle actor expires unless another turn arrives, or 0 if it does not expire."""
        may_expire = self.expire_ms and self.memory and not self.turns
        return self.used_wall_ns + self.expire_ms * MILLISECOND_NS if may_expire else 0


actor_decoder = msgspec.msgpack.Decoder(Actor)


class ActorRows:
    """Reads and writes the rows of one partition's actors, their mailboxes and their expiries.

    Attributes:
        new_expiry_wall_ns: The earliest expiry that was set since `ActorExpiry` last looked.
        has_discarded: Whether rows have been discarded since then.
    """

    def __init__(self, rows: PartitionRows) -> None:
        self.rows = rows
        self.new_expiry_wall_ns = NEVER
        self.has_discarded = False

    def get(self, address: Address) -> Actor:
        """Return an actor, which is new if it has no row."""
        value = self.rows.get(ACTORS + _key_of(address))
        return Actor() if value is None else actor_decoder.decode(value)

    def put(self, address: Address, actor: Actor) -> None:
        """Store an actor, or delete its row if it has neither turns nor memory."""
        expires = actor.expires_wall_ns
        # The row in `EXPIRIES` is only moved forward when its time comes, and not by each turn.
        if not actor.memory or 0 < expires < (actor.expiry_wall_ns or NEVER):
            self.move_expiry(address, actor, expires)
        is_needed = actor.turns or actor.memory
        self.rows.changes[ACTORS + _key_of(address)] = encode(actor) if is_needed else None

    def move_expiry(self, address: Address, actor: Actor, wall: int) -> None:
        """Set when an actor is checked for expiry, or 0 for never. The caller stores the actor."""
        for time, value in ((actor.expiry_wall_ns, None), (wall, b"")):
            if time:
                self.rows.changes[EXPIRIES + number_key(time) + _key_of(address)] = value
        actor.expiry_wall_ns = wall
        self.new_expiry_wall_ns = min(self.new_expiry_wall_ns, wall or NEVER)

    def expiries(self, most: int) -> list[tuple[int, Address]]:
        """Return the actors that are to be checked for expiry next, and when."""
        keys = [key.removeprefix(EXPIRIES) for key, _ in self.rows.first(EXPIRIES, most)]
        return [(int(key[:NUMBER_LENGTH], 16), address_in(key[NUMBER_LENGTH:])) for key in keys]

    def enqueue(self, address: Address, actor: Actor, task: str) -> int:
        """Add a turn to the end of a mailbox, and return its ticket."""
        actor.ticket += 1
        actor.queued += 1
        self.rows.changes[_mailbox(address) + number_key(actor.ticket)] = task.encode()
        return actor.ticket

    def dequeue(self, address: Address, actor: Actor, ticket: int) -> None:
        """Remove a turn from a mailbox."""
        actor.queued -= 1
        self.rows.changes[_mailbox(address) + number_key(ticket)] = None

    def waiting(self, address: Address, most: int) -> list[str]:
        """Return the ids of the first turns in a mailbox."""
        return [task.decode() for _, task in self.rows.first(_mailbox(address), most)]

    def forget_memory(self, actor: Actor) -> None:
        """Empty an actor's memory at once, whatever its size. The caller stores the actor."""
        if actor.memory:
            self.discard(memory_prefix(actor))
        actor.memory = actor.revision = actor.size = 0

    def discard(self, prefix: bytes) -> None:
        """Have all rows with a prefix deleted in the background."""
        mark_discarded(self.rows, prefix)
        self.has_discarded = True


def memory_prefix(actor: Actor) -> bytes:
    """Return what the keys of an actor's memory begin with."""
    return MEMORIES + number_key(actor.memory)


def address_in(key: bytes) -> Address:
    """Decode the actor's address that forms the last part of a row's key."""
    return Address(*key.decode().split("\0", 2))


def _key_of(address: Address) -> bytes:
    return "\0".join(address).encode()


def _mailbox(address: Address) -> bytes:
    return MAILBOXES + blake2b(_key_of(address), digest_size=16).hexdigest().encode() + b"\0"
