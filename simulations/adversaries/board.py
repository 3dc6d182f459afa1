"""Peers that lie on the blackboard: about what they wrote, and about what others did."""

import random

import msgspec

from protocols.blackboard.log.ops import Op, decode_op
from protocols.blackboard.log.retirement import name_of
from protocols.blackboard.log.segments import (
    NO_HEADER,
    SegmentPart,
    decode_header,
    header_hash,
    write_segment,
)
from protocols.blackboard.log.version_vectors import Reach, Retired
from protocols.blackboard.messages import (
    BoardDigest,
    Delta,
    Described,
    Dot,
    Frontier,
    FrontierShown,
    Omitted,
    Proposal,
    ProposalShown,
    Push,
    RetiredShown,
    SignaturesShown,
)
from protocols.blackboard.sync.proposals import PROPOSAL_DOMAIN
from protocols.blackboard.sync.statements import FRONTIER_DOMAIN
from protocols.errors import Malformed
from protocols.machine import MILLISECOND_NS
from protocols.wire import decode_frame, encode, tag_of
from simulations.world.adversary import Adversary
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

_decoders = {tag_of(kind): msgspec.msgpack.Decoder(kind) for kind in (Push, Delta, BoardDigest)}


def read(data: bytes) -> msgspec.Struct | None:
    """A message of the blackboard that a liar bends; None for others."""
    for tag, decoder in _decoders.items():
        if data.startswith(encode(tag), 1):
            return decoder.decode(data)
    return None


class Bender(Adversary):
    """Bends what its blackboard says."""

    def sending(
        self, world: World, peer: SimulatedPeer, to: bytes, messages: tuple[bytes, ...]
    ) -> tuple[bytes, ...]:
        """Bends each message of the blackboard."""
        sent = []
        for data in messages:
            message = read(data)
            bent = None if message is None else self.bend(world, peer, to, message)
            sent.append(data if bent is None else encode(bent))
        return tuple(sent)

    def bend(
        self, world: World, peer: SimulatedPeer, to: bytes, message: msgspec.Struct
    ) -> msgspec.Struct | None:
        """What is said instead; None for the truth."""
        return None


class Forker(Bender):
    """Tells half of the mesh that it wrote something else under the same numbers."""

    surely_heard = 8
    """Forks of so many sends are not all lost on the way; fewer may be, and then nobody knows."""

    def __init__(self) -> None:
        self._forked = 0

    def bend(
        self, world: World, peer: SimulatedPeer, to: bytes, message: msgspec.Struct
    ) -> msgspec.Struct | None:
        """Another value for every other peer."""
        if not isinstance(message, Push) or world.by_id[to].name in ("peer-1", "peer-2"):
            return None
        parts = tuple(self._other(peer, part) for part in message.parts)
        world.coverage["a liar forks"] += 1
        return msgspec.structs.replace(message, parts=parts)

    def _other(self, peer: SimulatedPeer, part: SegmentPart) -> SegmentPart:
        header = decode_header(part.header.body)
        if header.writer != peer.peer or len(part.ops) != header.count:
            return part
        ops = []
        for raw in part.ops:
            op = decode_op(bytes(raw))
            if op.action == "put":
                op = msgspec.structs.replace(op, value=encode("the other branch"))
            ops.append(encode(op))
        made = write_segment(peer.keyring, header.generation, header.first, header.previous, ops)
        self._forked += made.part().ops != part.ops
        if self._forked >= self.surely_heard:
            self.offences = ("forked",)
        return made.part()


class Forger(Adversary):
    """Shows ops that nobody signed, and ops of others that it bent."""

    surely_heard = 3
    """Forgeries shown to all so many times are not all lost on the way."""

    def __init__(self) -> None:
        self._heard: list[SegmentPart] = []
        self._shown = 0

    def received(self, world: World, peer: SimulatedPeer, sender: bytes, frame: bytes) -> None:
        """Keeps what others write."""
        for message in messages_in(frame):
            if isinstance(message, Push):
                self._heard += message.parts
        del self._heard[:-50]

    def act(self, world: World, peer: SimulatedPeer) -> None:
        """Shows everybody a bent segment."""
        if not self._heard:
            return
        part = world.faults_rng.choice(self._heard)
        bent = msgspec.structs.replace(part, ops=tuple(_other_value(raw) for raw in part.ops))
        header = decode_header(part.header.body)
        stolen = msgspec.structs.replace(header, first=header.last + 1, count=1)
        unsigned = msgspec.structs.replace(
            part,
            header=msgspec.structs.replace(part.header, body=encode(stolen)),
        )
        for other in world.honest:
            world.inject(peer, other.peer, (encode(Push((bent,))), encode(Push((unsigned,)))))
        self._shown += 1
        if self._shown >= self.surely_heard:
            self.offences = ("operations are not those", "wrong signature")
        world.coverage["a liar forges ops"] += 1


class BoardFlooder(Adversary):
    """Writes more than anybody needs: many segments, contexts that never come, far futures."""

    interval_ns = 200 * MILLISECOND_NS
    never_rests = True

    def __init__(self) -> None:
        self._generation = 7
        self._next = 1
        self._previous = NO_HEADER

    def act(self, world: World, peer: SimulatedPeer) -> None:
        """A batch of its own for everybody; sometimes under a new number."""
        rng = world.faults_rng
        if rng.random() < 0.2:
            self._generation, self._next, self._previous = self._generation + 1, 1, NO_HEADER
        victim = rng.choice(world.peers).peer
        ops: list[bytes] = []
        for _ in range(rng.randint(1, 60)):
            context = ((victim, rng.getrandbits(40), 1 + rng.getrandbits(30)),)
            op = Op(
                peer.peer,
                self._generation,
                self._next + len(ops),
                f"default/key-{rng.randrange(12)}",
                "register",
                b"",
                "put",
                encode("flood"),
                context if rng.random() < 0.9 else (),
                (1 << 61) if rng.random() < 0.5 else 1,
            )
            ops.append(encode(op))
        made = write_segment(peer.keyring, self._generation, self._next, self._previous, ops)
        self._next += len(ops)
        for other in world.honest:
            world.inject(peer, other.peer, (encode(Push((made.part(),), True)),))
        world.coverage["a liar floods the blackboard"] += 1


SHOWN, HIDDEN = 11, 12
"""Generations under which the eraser writes, and under which it only says so."""


class Eraser(Bender):
    """Writes ops that name others' which they never saw, or which are still to come.

    They do not name what those name. Some name a chain of its own of which it shows a few
    peers how far it goes, and nobody an op. It rests in the end, so that all its ops arrive.
    """

    def __init__(self) -> None:
        self._heard: list[Op] = []
        self._reach: dict[tuple[bytes, int], int] = {}
        self._hidden = 0
        self._next = 1
        self._previous = NO_HEADER

    def received(self, world: World, peer: SimulatedPeer, sender: bytes, frame: bytes) -> None:
        """Keeps what others write."""
        for message in messages_in(frame):
            for part in message.parts if isinstance(message, Push | Delta) else ():
                for raw in part.ops:
                    try:
                        op = decode_op(bytes(raw))
                    except Malformed:
                        continue  # another liar's
                    self._heard.append(op)
                    chain = (op.writer, op.generation)
                    self._reach[chain] = max(op.sequence, self._reach.get(chain, 0))
        del self._heard[:-200]

    def bend(
        self, world: World, peer: SimulatedPeer, to: bytes, message: msgspec.Struct
    ) -> msgspec.Struct | None:
        """Whoever asks for what it lacks is told how far the hidden chain goes."""
        if not isinstance(message, Delta) or not self._hidden:
            return None
        ops = [b"hidden"] * self._hidden
        made = write_segment(peer.keyring, HIDDEN, 1, NO_HEADER, ops)
        world.coverage["a liar shows how far it signed, and no op"] += 1
        return msgspec.structs.replace(message, heads=(*message.heads, made.signed))

    def act(self, world: World, peer: SimulatedPeer) -> None:
        """A few ops at cells that others have written, shown to some."""
        if world.is_at_peace or not self._heard:
            return
        rng = world.faults_rng
        if not self._hidden and rng.random() < 0.1:
            self._hidden = rng.randint(1, 9)
            self._reach[peer.peer, HIDDEN] = self._hidden
            told = BoardDigest((Reach(peer.peer, HIDDEN, self._hidden),), (), b"", False)
            world.inject(peer, rng.choice(world.honest).peer, (encode(told),))
        ops = [self._lie(peer, rng, self._next + at) for at in range(rng.randint(1, 6))]
        made = write_segment(peer.keyring, SHOWN, self._next, self._previous, ops)
        self._next += len(ops)
        self._previous = header_hash(made.signed)
        for other in world.honest:
            if rng.random() < 0.5:
                world.inject(peer, other.peer, (encode(Push((made.part(),))),))
        world.coverage["a liar erases what it never saw"] += 1

    def _lie(self, peer: SimulatedPeer, rng: random.Random, number: int) -> bytes:
        victim = rng.choice(self._heard)
        context = {(victim.writer, victim.generation): victim.sequence}
        own = (peer.peer, SHOWN)
        for chain in rng.sample(sorted(self._reach), min(len(self._reach), rng.randrange(4))):
            last = self._reach[chain]
            context[chain] = rng.choice((rng.randint(1, last), last, last + 1, 1 << 30))
        if own in context:
            # Whoever names of its own chain what comes later signs what is no op.
            context[own] = min(context[own], number - 1)
        value = victim.value if rng.random() < 0.6 else b""
        said = Op(
            peer.peer,
            SHOWN,
            number,
            victim.key,
            victim.type,
            victim.field,
            "put" if value else "delete",
            value,
            tuple((*chain, context[chain]) for chain in sorted(context)),
            rng.choice((0, victim.stamp + 1, 1 << 61)),
        )
        return encode(said)


class Repeater(Adversary):
    """Signs the same ops twice: to some alone, and to others with one more behind them.

    They name an op that is shown to those others only, so that who lacks it holds its ops back,
    and is then brought the same ones by a peer that has applied them.
    """

    def __init__(self) -> None:
        self._generation = SHOWN

    def act(self, world: World, peer: SimulatedPeer) -> None:
        """Two branches of a new chain; each peer is shown one of them."""
        if world.is_at_peace:
            return
        rng = world.faults_rng
        self._generation += 2
        # Peers ask for what they lack in the order of chains, so the op that is named comes last.
        named = (peer.peer, self._generation + 1, 1)
        first = write_segment(peer.keyring, named[1], 1, NO_HEADER, [self._op(*named)])
        count = rng.randint(2, 4)
        ops = [
            self._op(peer.peer, self._generation, number, named) for number in range(1, count + 1)
        ]
        alone, more = (
            write_segment(peer.keyring, self._generation, 1, NO_HEADER, ops[:last]).part()
            for last in (count - 1, count)
        )
        for other in world.honest:
            parts = (alone,) if rng.random() < 0.5 else (first.part(), more)
            world.inject(peer, other.peer, (encode(Push(parts)),))
        world.coverage["a liar signs ops twice"] += 1

    def _op(
        self,
        writer: bytes,
        generation: int,
        number: int,
        named: tuple[bytes, int, int] | None = None,
    ) -> bytes:
        key, context = f"default/repeated-{number}", () if named is None else (named,)
        return encode(
            Op(writer, generation, number, key, "register", b"", "put", encode(1), context, 1)
        )


class Futurist(Bender):
    """Stamps what it writes years ahead, so that it wins every tie."""

    def bend(
        self, world: World, peer: SimulatedPeer, to: bytes, message: msgspec.Struct
    ) -> msgspec.Struct | None:
        """The same writes, signed again with other stamps, for everybody alike."""
        if not isinstance(message, Push):
            return None
        parts = []
        for part in message.parts:
            header = decode_header(part.header.body)
            if header.writer != peer.peer or len(part.ops) != header.count:
                return None
            ops = [
                encode(msgspec.structs.replace(decode_op(bytes(raw)), stamp=1 << 61))
                for raw in part.ops
            ]
            made = write_segment(
                peer.keyring, header.generation, header.first, header.previous, ops
            )
            parts.append(made.part())
        world.coverage["a liar stamps the future"] += 1
        return msgspec.structs.replace(message, parts=tuple(parts))


class Withholder(Bender):
    """Leaves out what others wrote, and names what does not supersede it."""

    def bend(
        self, world: World, peer: SimulatedPeer, to: bytes, message: msgspec.Struct
    ) -> msgspec.Struct | None:
        """Every stretch is said to be superseded by whatever reaches furthest."""
        if not isinstance(message, Delta) or peer.core is None:
            return None
        described = []
        for each in message.described:
            writer = world.by_id.get(each.writer)
            if writer is None or writer is peer:
                described.append(each)
                continue
            by = self._furthest(message, each)
            gap = Omitted(each.first, each.last, by)
            described.append(msgspec.structs.replace(each, omitted=(gap,)))
        parts = tuple(
            part
            for part in message.parts
            if decode_header(part.header.body).writer == peer.peer
            or world.faults_rng.random() < 0.3
        )
        world.coverage["a liar withholds"] += 1
        return msgspec.structs.replace(message, parts=parts, described=tuple(described))

    def _furthest(self, message: Delta, each: Described) -> Dot | None:
        best, reach = None, 0
        for part in message.parts:
            for raw in part.ops:
                op = decode_op(bytes(raw))
                for writer, generation, sequence in op.context:
                    is_it = (writer, generation) == (each.writer, each.generation)
                    if is_it and sequence > reach:
                        best = Dot(op.writer, op.generation, op.sequence)
                        reach = sequence
        return best


class Dropper(Adversary):
    """States floors and vectors beyond all measure, to have others reset, or collect too soon."""

    def __init__(self) -> None:
        self._number = 1 << 60

    def act(self, world: World, peer: SimulatedPeer) -> None:
        """A statement and a proposal of everybody's future."""
        self._number += 1
        ahead = []
        for other in world.peers:
            if other.core is not None:
                for chain in other.core.board.prefixes():
                    ahead.append(chain)
        vector = tuple(
            Reach(writer, generation, 1 << 40) for writer, generation in sorted(set(ahead))
        )
        said = Frontier(peer.peer, self._number, vector, vector, bytes(16))
        body = encode(said)
        shown = FrontierShown(body, peer.keyring.sign(FRONTIER_DOMAIN, body))
        digest = BoardDigest(vector, vector, bytes(16), True)
        body = encode(Proposal(peer.peer, max(0, peer.clock().wall_ns // MILLISECOND_NS), vector))
        proposal = ProposalShown(body, peer.keyring.sign(PROPOSAL_DOMAIN, body))
        for other in world.honest:
            world.inject(peer, other.peer, (encode(digest), encode(shown), encode(proposal)))
        world.coverage["a liar states what is not"] += 1


class Breeder(Adversary):
    """Keeps writing in old generations, with gaps, and names lists of chains that nobody has."""

    generations = 12

    def __init__(self) -> None:
        self._next: dict[int, tuple[int, bytes]] = {}

    def act(self, world: World, peer: SimulatedPeer) -> None:
        """Shows one peer an op of an old generation, and one peer a false list."""
        rng = world.faults_rng
        generation = rng.randint(1, self.generations)
        number, previous = self._next.get(generation, (1, NO_HEADER))
        key = f"default/bred/{generation}/{number}"
        op = Op(peer.peer, generation, number, key, "register", b"", "put", encode(1), (), 1)
        segment = write_segment(peer.keyring, generation, number, previous, [encode(op)])
        self._next[generation] = number + 1, header_hash(segment.signed)
        if rng.random() < 0.8 and not world.is_at_peace:
            world.inject(peer, rng.choice(world.honest).peer, (encode(Push((segment.part(),))),))
            world.coverage["a liar writes in a retired chain"] += 1
        writer = rng.choice(world.peers).peer
        false = encode((writer, [(generation, 1 << 40, ())]))
        retired = Retired(writer, 1 << 62, name_of(false), rng.choice((b"", name_of(false))))
        lies = [BoardDigest((), (), bytes(16), True, retired=(retired,)), RetiredShown((false,))]
        world.inject(
            peer, rng.choice(world.honest).peer, tuple(map(encode, lies[: 1 + number % 2]))
        )


class Muffler(Adversary):
    """Signs proposals for garbage collection, but drops or alters what it should forward."""

    _kinds = (ProposalShown, SignaturesShown)
    _starts = tuple(encode(tag_of(kind)) for kind in _kinds)
    _decode = msgspec.msgpack.Decoder(ProposalShown | SignaturesShown).decode

    def sending(
        self, world: World, peer: SimulatedPeer, to: bytes, messages: tuple[bytes, ...]
    ) -> tuple[bytes, ...]:
        """Half of what it should pass on is dropped, and the rest is altered."""
        sent = []
        for data in messages:
            bent = (
                self._bent(peer, self._decode(data)) if data.startswith(self._starts, 1) else None
            )
            if bent is None:
                sent.append(data)
                continue
            world.coverage["a liar muffles garbage collection"] += 1
            if world.faults_rng.random() < 0.5:
                sent.append(encode(bent))
        return tuple(sent)

    def _bent(
        self, peer: SimulatedPeer, message: ProposalShown | SignaturesShown
    ) -> msgspec.Struct | None:
        if isinstance(message, ProposalShown):
            said = msgspec.msgpack.decode(message.body, type=Proposal)
            body = encode(msgspec.structs.replace(said, number=said.number + 1))
            return None if said.author == peer.peer else ProposalShown(body, message.signature)
        if all(each.signer == peer.peer for each in message.signatures):
            return None
        lacking = ((peer.peer, 1, 0),)
        altered = (msgspec.structs.replace(it, differences=lacking) for it in message.signatures)
        return SignaturesShown(message.proposal, tuple(altered))


def _other_value(raw: msgspec.Raw) -> msgspec.Raw:
    op = decode_op(bytes(raw))
    return msgspec.Raw(encode(msgspec.structs.replace(op, value=encode("forged"))))


def messages_in(frame: bytes) -> list[msgspec.Struct]:
    """The messages of a frame that are the blackboard's."""
    try:
        found = [read(bytes(each)) for each in decode_frame(frame).messages]
    except (Malformed, msgspec.MsgspecError):
        return []
    return [each for each in found if each is not None]
