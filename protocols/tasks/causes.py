"""Causes: where a piece of work comes from, and what it inherits from there.

Each reaction and each delivery is a *hop*, and gets a `Cause` when it is created. Its children and
the turns of the actors that it calls inherit that cause, and all their writes and events carry it.
The next hop extends it. Work that a token or a post has started has a cause before its first hop,
which holds only its `Origin`. Everywhere but here a cause is opaque bytes, and one that cannot be
read counts as none. See docs/decisions/0057-causes-travel-with-the-data.md.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Annotated, Final, Literal, NamedTuple
from zlib import crc32

import msgspec
from msgspec.structs import astuple, replace

from mesh.limits import CAUSE_BYTES, HOPS_LIMIT
from mesh.topic_format import SeenEntry
from protocols.errors import Refused
from protocols.tasks.bounds import CHAIN_ACCOUNTS, UNBOUND, Amount, Amounts, Budget, ChainTerms
from protocols.tasks.options import NUMBER_LIMIT, Envelope
from protocols.wire import NameField, encode

CAUSES, CHILD_CAUSES = "causes", "protocols.tasks.causes.Cause:own_entry"
ORIGINS = "protocols.tasks.causes.Origin"
"""The entries in `protocols/versions.py`."""
ENTRY: Final = "entry"
TOPIC: Final = "topic"
TOO_MANY_HOPS = "TooManyHops"
PATH_LIMIT = 8
BUDGETS_LIMIT = 8
POSTS_LIMIT = 8
REACHED_LIMIT = 32
SEEN_BYTES = 1400
"""The room for a version vector in a cause, which is enough for 20 writers."""
NO_CHAIN = bytes(16)

Digest = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
RunId = Annotated[str, msgspec.Meta(max_length=64)]
Hop = Annotated[int, msgspec.Meta(ge=0, le=HOPS_LIMIT + 1)]
NameHash = Annotated[int, msgspec.Meta(ge=0, lt=2**32)]


class Link(NamedTuple):
    """One hop: the key or topic, and the name of the reaction or subscription that it started."""

    kind: Literal["entry", "topic"]
    source: str
    name: str


class ChainBudget(NamedTuple):
    """A budget for the rest of a chain. `opener` identifies the declaration that it comes from."""

    opener: Digest
    account: Digest
    limits: Amounts
    asks: bool

    @property
    def budget(self) -> Budget:
        """The budget as tasks draw from it, which is the way they draw from a principal's."""
        return Budget(self.limits, self.asks, CHAIN_ACCOUNTS + self.account.hex())


class Post(NamedTuple):
    """A posted chain, with its budget and its limit on tasks (0 for none)."""

    chain: Digest
    limits: Amounts | None = None
    asks: bool = False
    max_tasks: Amount = 0

    @property
    def budgets(self) -> tuple[Budget, ...]:
        """What its tasks draw from. The account of its budget is the chain's id."""
        if self.limits is None:
            return ()
        return (ChainBudget(self.chain, self.chain, self.limits, self.asks).budget,)


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """Whose work something is. Work of the house, which no token or post has caused, has none.

    Attributes:
        owner: The principal of the token or of the post that has caused it, or "".
        budget: That token's budget.
        posts: The posted chains that enclose it, outermost first.
        priority: That of the innermost post that states one.
    """

    owner: NameField = ""
    budget: Budget | None = None
    posts: Annotated[tuple[Post, ...], msgspec.Meta(max_length=POSTS_LIMIT)] = ()
    priority: Annotated[int, msgspec.Meta(ge=-NUMBER_LIMIT, le=NUMBER_LIMIT)] = 0

    @property
    def budgets(self) -> tuple[Budget, ...]:
        """The owner's budgets, outermost first."""
        posted = (budget for post in self.posts for budget in post.budgets)
        return (*posted,) if self.budget is None else (self.budget, *posted)


HOUSE = Origin()


class Cause(msgspec.Struct, frozen=True, array_like=True):
    """A hop's place in its chain.

    Attributes:
        chain: Identifies the version of an entry, or the event, with which the chain began,
            or else its post.
        hops: The number of this hop, counted from 1. Before the first it is 0, and `path` is empty.
        run: The task of this hop.
        after: The task of the hop before it, or "".
        path: The first hop and the latest ones, as far as they fit. This one is the last.
        reached: The first hop of each reaction that counts from there (`ChainTerms.is_relative`).
            Those that do not fit count from the start of the chain.
        seen: A version vector of the blackboard. In a write or an event, it is what the writer's
            peer had. In a task, it is that of the write or event that started the hop, and the
            task's attempts wait for it.
        own_entry: In a task below a reaction, its caller's `SeenEntry`. Writes omit it.
    """

    chain: Digest
    hops: Hop
    run: RunId
    after: RunId
    path: Annotated[tuple[Link, ...], msgspec.Meta(max_length=PATH_LIMIT)]
    budgets: Annotated[tuple[ChainBudget, ...], msgspec.Meta(max_length=BUDGETS_LIMIT)] = ()
    reached: Annotated[dict[NameHash, Hop], msgspec.Meta(max_length=REACHED_LIMIT)] = {}
    seen: bytes = b""
    own_entry: bytes = b""
    origin: Origin | None = None

    @property
    def in_words(self) -> str:
        """The path, such as ``entry 'a/1' → triage → topic 'alerts' → page``."""
        hops = [f"{link.kind} {link.source[:100]!r} → {link.name}" for link in self.path]
        if self.hops > len(hops):
            hops.insert(min(1, len(hops) - 1), f"({self.hops - len(hops)} more)")
        return " → ".join(hops)


_BEFORE_HOPS = Cause(NO_CHAIN, 0, "", "", ())
_ALWAYS_ENCODED = Cause.__struct_fields__.index("seen")
_WITH_ORIGIN = encode(_BEFORE_HOPS)[:1]
"""The first byte of a cause whose last field is encoded."""
_decoder = msgspec.msgpack.Decoder(Cause)


def _whole(encoded: bytes) -> Cause | None:
    try:
        cause = _decoder.decode(encoded) if encoded else None
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    return cause if cause is not None and bool(cause.hops) == bool(cause.path) else None


def _encoded(cause: Cause) -> bytes:
    """Encode a cause without the empty fields at its end, which older mesh versions lack."""
    fields = astuple(cause)
    while len(fields) > _ALWAYS_ENCODED and not fields[-1]:
        fields = fields[:-1]
    return encode(fields) if cause.hops or cause.origin else b""


def decode_cause(encoded: bytes) -> Cause | None:
    """Return the cause of a hop, or None if there has been none."""
    return cause if (cause := _whole(encoded)) is not None and cause.hops else None


def origin_in(encoded: bytes) -> Origin:
    """Return the origin in a cause. Causes without one are not decoded."""
    cause = _whole(encoded) if encoded[:1] == _WITH_ORIGIN else None
    return HOUSE if cause is None or cause.origin is None else cause.origin


def chains_in(encoded: bytes) -> tuple[bytes, ...]:
    """Return the ids of the posted chains that enclose a cause, outermost first."""
    posts = origin_in(encoded).posts
    return tuple([post.chain for post in posts]) if posts else ()


def owner_in(encoded: bytes) -> str:
    """Return the owner in a cause, or ""."""
    return origin_in(encoded).owner


def of_token(owner: str, budget: Budget | None) -> bytes:
    """Return the cause of what a token starts. Call it only if the mesh allows `ORIGINS`."""
    origin = Origin(owner, budget)
    return b"" if origin == HOUSE else _encoded(replace(_BEFORE_HOPS, origin=origin))


def opened(
    carried: bytes, chain: bytes, *, owner: str = "", budget: Amounts | None = None,
    asks: bool = False, priority: int | None = None, max_tasks: int = 0,
) -> bytes:  # fmt: skip
    """Return the cause that the entries of a post carry.

    Args:
        carried: The poster's own cause, whose chains, budgets and hops go on.
        chain: The id of the new chain.
        owner: Its owner, unless `carried` has one.
        budget: The most that it may spend.
        asks: Whether people are asked for more when that is used up.
        priority: That of its tasks, or None for that of the enclosing chain.
        max_tasks: The number of tasks at which it stops and asks, or 0 for no limit.

    Raises:
        Refused: Too many chains enclose it.
    """
    cause = _whole(carried) or _BEFORE_HOPS
    above = cause.origin or HOUSE
    posts = above.posts
    if all(post.chain != chain for post in posts):
        posts = (*posts, Post(chain, budget, asks, max_tasks))
    if len(posts) > POSTS_LIMIT:
        raise Refused(
            "TooLarge",
            f"this post is inside {POSTS_LIMIT} posted chains already, which is the limit; write "
            "the entries with put(), so that they join the innermost chain",
        )
    priority = above.priority if priority is None else priority
    origin = Origin(above.owner or owner, above.budget, posts, priority)
    first = chain if cause.chain == NO_CHAIN else cause.chain
    return _fitted(replace(cause, chain=first, own_entry=b"", origin=origin))


def seen_in(encoded: bytes) -> bytes:
    """Return the version vector of a cause, or no bytes."""
    return cause.seen if (cause := _whole(encoded)) else b""


def own_entry_in(encoded: bytes) -> bytes:
    """Return what a child's caller had seen of its reaction's entry, or no bytes."""
    return cause.own_entry if (cause := _whole(encoded)) else b""


def awaited_by(encoded: bytes) -> tuple[bytes, ...]:
    """Return the version vectors for which the attempts of a task with this cause wait."""
    if (cause := _whole(encoded)) is None:
        return ()
    entry = SeenEntry.read(cause.own_entry)
    return (cause.seen,) if entry is None else (cause.seen, entry.clock)


def of_child(parents: bytes, own_entry: bytes) -> bytes:
    """Return the cause of a child. Its path and then its vector make room for `own_entry`."""
    if (cause := _whole(parents)) is None or cause.own_entry == own_entry:
        return parents
    for seen in (cause.seen, b"") if own_entry else ():
        longer = _encoded(_shortened(replace(cause, seen=seen, own_entry=own_entry)))
        if len(longer) <= CAUSE_BYTES:
            return longer
    return with_seen(parents, cause.seen)


def without_seen(encoded: bytes) -> bytes:
    """Return a cause without its version vector, whose ops are no longer expected."""
    return of_child(with_seen(encoded, b""), own_entry_in(encoded)) if seen_in(encoded) else encoded


def with_seen(encoded: bytes, seen: bytes) -> bytes:
    """Return a cause with another version vector, for which its path makes room if it can."""
    cause = _whole(encoded)
    return encoded if cause is None else _fitted(replace(cause, seen=seen, own_entry=b""))


def stamped(encoded: bytes, seen: Callable[[bytes, int], bytes]) -> bytes:
    """Return the cause of a task's write or event, given `BoardCopy.seen` of its peer."""
    return encoded and with_seen(encoded, seen(seen_in(encoded), SEEN_BYTES))


def is_dispensable(encoded: bytes) -> bool:
    """Return whether a write that is too large may go without its cause, as nobody pays by it."""
    return (cause := _whole(encoded)) is not None and not cause.budgets and cause.origin is None


def signature_of(encoded: bytes) -> bytes:
    """Return bytes that are in all causes of one hop, and in those of no other."""
    cause = decode_cause(encoded)
    return b"" if cause is None else encode((cause.chain, cause.hops, cause.run))[1:]


def _shortened(cause: Cause) -> Cause:
    while len(path := cause.path) > PATH_LIMIT or (path[1:] and len(_encoded(cause)) > CAUSE_BYTES):
        cause = replace(cause, path=(path[0], *path[2:]) if path[2:] else path[1:])
    return cause


def _fitted(cause: Cause) -> bytes:
    """Encode a cause within `CAUSE_BYTES`. Its hops, budgets and origin are always kept."""
    if len(cause.path) <= PATH_LIMIT and len(encoded := _encoded(cause)) <= CAUSE_BYTES:
        return encoded
    bare = replace(cause, seen=b"")
    clipped = tuple(Link(kind, source[:16], name[:16]) for kind, source, name in cause.path)
    for each in (cause, bare, replace(bare, reached={}), replace(bare, reached={}, path=clipped)):
        if len(encoded := _encoded(_shortened(each))) <= CAUSE_BYTES:
            break
    return encoded


def caused(
    envelope: Envelope, task: str, link: Link, version: bytes, carried: bytes, terms: ChainTerms
) -> Envelope:
    """Return the envelope of a new hop, with its cause and the limits of its chain.

    A hop that declares a principal belongs to the house, and so does not take on the origin.

    Args:
        envelope: The options of the reaction or delivery.
        task: Its id.
        link: What has started it.
        version: Identifies the entry's version or the event, alike for all that it starts.
        carried: The cause of that write or event.
        terms: What the reaction or subscription declares.
    """
    trigger, fault = _digest(link.kind, link.source, version), ""
    before = _whole(carried) or _BEFORE_HOPS
    cause = Cause(
        trigger if before.chain == NO_CHAIN and not before.hops else before.chain,
        min(before.hops, HOPS_LIMIT) + 1, task, before.run, (*before.path, link), before.budgets,
        before.reached, before.seen, origin=None if envelope.principal else before.origin,
    )  # fmt: skip
    since = 1
    if terms.is_relative:
        name = crc32(link.name.encode())
        if name not in cause.reached and len(cause.reached) < REACHED_LIMIT:
            cause = replace(cause, reached={**cause.reached, name: cause.hops})
        since = cause.reached.get(name, 1)
    if terms.budget is not None:
        opener = _digest(link.source if link.kind == TOPIC else "", link.name)
        # A loop comes back to the same declaration, and must not get a new budget there.
        if all(each.opener != opener and each.account != trigger for each in cause.budgets):
            own = ChainBudget(opener, trigger, terms.budget, terms.ask)
            if len(cause.budgets) < BUDGETS_LIMIT:
                cause = replace(cause, budgets=(*cause.budgets, own))
            else:
                fault = (
                    f"its chain has {BUDGETS_LIMIT} budgets already, which is the limit; remove "
                    "chain_budget= from some of its hops"
                )
    encoded, origin = _fitted(cause), cause.origin or HOUSE
    if 0 < terms.hops <= cause.hops - since:
        limit = f"{terms.hops} hops" + f" from hop {since}, where it first ran" * (since > 1)
        fault = (
            f"it would be hop {cause.hops} of a chain, and its limit is {limit}; if this "
            "is not an endless loop, raise hops=, or redrive this task to allow one more hop"
        )
    bounds = envelope.bounds
    if fault:
        path = _shortened(replace(cause, seen=b"")).in_words
        fault = f"{link.name} was not run, because {fault}. The chain: {path}"
    shared = {each.account: each.budget for each in cause.budgets}
    if (budgets := (*origin.budgets, *shared.values())) or fault:
        bounds = bounds or UNBOUND
        bounds = replace(bounds, budgets=(*budgets, *bounds.budgets), chain_fault=fault)
    trace = envelope.traceparent or f"00-{cause.chain.hex()}-{trigger[:8].hex()}-01"
    priority = origin.priority or envelope.priority
    return replace(envelope, cause=encoded, bounds=bounds, traceparent=trace, priority=priority)


def is_echo(carried: bytes, link: Link) -> bool:
    """Return whether a write follows from a recent run of the same reaction for the same key."""
    return (cause := decode_cause(carried)) is not None and link in cause.path


def _digest(*parts: str | bytes) -> bytes:
    return blake2b(encode(parts), digest_size=16, person=b"mesh chain").digest()
