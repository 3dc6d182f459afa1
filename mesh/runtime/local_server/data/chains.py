"""Answers the requests that post entries as a chain, wait for a chain, and cancel one.

A post claims the chain's row, writes the entries, and then commits what it has written. Each of
these may be repeated at any peer. See docs/design/reactions.md#posted-chains.

A chain's id names its *home* partition, which stores its owner and its key. A post takes these
steps:

1. The client's peer claims the key at the home partition. A key that has a finished post returns
   that chain.
2. It writes the entries to its own blackboard.
3. It commits their keys and its version vector at the home partition.

A repetition waits five seconds for a claim of another peer. A post that has not reached the third
step after a minute counts as interrupted, and fails its chain until it is repeated.

Every post has a name that is the same in all tries: the caller's key, or else a nonce from the
client's numbering or the handler's place. The peer first rehearses the write, so that a refusal
does not use up the key. The entries carry the chain as their step mark. A post takes two commits
and encodes its entries twice.
"""

import math
import re
from collections.abc import Callable, Iterable
from functools import partial
from hashlib import blake2b
from typing import Annotated, Any

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from mesh.core.peer import PeerCore
from mesh.definitions.limits import CAUSE_BYTES, DURATION_LIMIT_MS, SOURCE_BYTES, VOTER_PRINCIPAL
from mesh.definitions.selection import rule_of
from mesh.definitions.topic_format import EXPIRED_ADVICE, Line, missed_advice
from mesh.definitions.typed_values import decode_marked, decode_plain, encode_marked
from mesh.definitions.written_parts import joined_parts
from mesh.local.amounts import by_unit
from mesh.local.options import NUMBER_LIMIT
from mesh.local.requests.board_requests import full_prefix
from mesh.local.requests.chains import CHAIN_ID, KEY_LIMIT, ChainReport, FailedWork, PendingWork
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.data import legacy
from mesh.runtime.local_server.data.board import BoardService
from mesh.runtime.local_server.data.board_gate import BoardGate
from mesh.runtime.local_server.data.joined_calls import JoinedCalls
from mesh.runtime.local_server.data.registers import RegisterService
from mesh.runtime.local_server.data.unselected_posts import why_unselected
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.pending import PendingRequests
from mesh.runtime.local_server.refusals import RETRY_NS
from mesh.runtime.local_server.run_requests import ask_about_run
from mesh.runtime.local_server.sessions import SESSION
from mesh.runtime.local_server.vector_waits import WAIT_S
from mesh.runtime.local_server.waits import Waits
from protocols.blackboard.keys import full_key
from protocols.blackboard.log.ops import Turn
from protocols.blackboard.writes.local_writes import EDITS_LIMIT
from protocols.board_vectors import joined
from protocols.board_view import SeenVersion
from protocols.chains.messages import (
    NO_SUCH_POST,
    AddWrites,
    AwaitChain,
    ChainPending,
    ChainReported,
    ChainTasks,
    ChainView,
    ForgetChain,
    ListChainTasks,
    ListOwnedChains,
    NoteVote,
    OwnedChains,
    PostChain,
    Posted,
    chain_id,
    home_of,
)
from protocols.errors import Refused
from protocols.reactions.kept_states import EDIT, EXPIRY
from protocols.tasks.bounds import Amounts
from protocols.tasks.causes import ENTRY, chains_in, opened, owner_in
from protocols.tasks.chain_messages import ChainFailure, ChainGap
from protocols.tasks.commands import ListTasks
from protocols.tasks.events import RunAnswered, TaskLookedUp, TasksListed
from protocols.tasks.messages import PostAnnounced, Selection
from protocols.wire import NameField, encode

SLICE_MS = 30_000
"""How long the core is asked to wait, which it goes on doing if the client leaves."""
DOUBT_MS = 10_000
"""How long an erasure waits to learn whether a chain is at rest, as when a leader changes."""
TURN_KEYS = 256
"""How many entries a report looks at before the peer's other work has a turn."""
FIRST_REQUEST = 1 << 45
"""No other service numbers its lists from here on."""
MARK_BYTES = 5
BEHIND = "its writes to reach this peer"

ChainId = Annotated[str, msgspec.Meta(pattern=f"^{CHAIN_ID}$", max_length=32)]


class _Entry(msgspec.Struct, forbid_unknown_fields=True):
    key: str
    value: Any
    action: Annotated[str, msgspec.Meta(pattern="^put$")] = "put"
    type: str | UnsetType = UNSET
    ttl_ms: int | UnsetType = UNSET
    keeps_expiry: bool | UnsetType = UNSET
    embedding: bytes | list[float] | UnsetType = UNSET
    keeps_embedding: bool | UnsetType = UNSET


class Post(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``chain.post``. `nonce` is the same in all tries of one post."""

    edits: Annotated[list[_Entry], msgspec.Meta(max_length=EDITS_LIMIT)]
    nonce: Annotated[str, msgspec.Meta(min_length=1, max_length=1024)]
    key: Annotated[str, msgspec.Meta(max_length=KEY_LIMIT)] = ""
    budget: Amounts | None = None
    ask: bool = False
    priority: Annotated[int, msgspec.Meta(ge=-NUMBER_LIMIT, le=NUMBER_LIMIT)] | None = None
    max_tasks: Annotated[int, msgspec.Meta(ge=0, le=NUMBER_LIMIT)] = 0
    cause: Annotated[bytes, msgspec.Meta(max_length=CAUSE_BYTES)] = b""
    turn: Turn | None = None
    replaces: SeenVersion | None = None
    line: Line = b""
    may_drop: frozenset[str] | None = None
    poster: NameField = ""
    """The principal of a restricted worker, for `is_posted_by`."""
    payer: Any = None
    """What a client with a token has said, for which its post is refused."""


def _marked(chain: bytes, poster: str) -> bytes:
    return chain[:-MARK_BYTES] + _digest(chain[:-MARK_BYTES], poster)[:MARK_BYTES]


def is_posted_by(chain: str, poster: str) -> bool:
    """Return whether a chain was posted by a restricted worker of the principal `poster`.

    The id has a mark that is derived from `Post.poster`. No worker chooses an id.
    """
    if not re.fullmatch(CHAIN_ID, chain):
        return False
    return _marked(bytes.fromhex(chain), poster).hex() == chain


class _Wait(msgspec.Struct, forbid_unknown_fields=True):
    chain: ChainId
    wait_ms: Annotated[int, msgspec.Meta(ge=0, le=DURATION_LIMIT_MS)] | None = 0
    owner: NameField | None = None


class _Cancel(_Wait, forbid_unknown_fields=True):
    user: NameField = ""


class _Seen(msgspec.Struct, forbid_unknown_fields=True):
    seen: list[bytes]


class ChainService:
    """Answers what clients and handlers ask about chains."""

    hears = (ChainReported, TasksListed, TaskLookedUp, RunAnswered)

    def __init__(
        self,
        core: PeerCore,
        driver: CommandSink,
        leaders: LeaderClient,
        board: BoardService,
        gate: BoardGate,
        registers: RegisterService,
        waits: Waits,
    ) -> None:
        self._core = core
        self._driver = driver
        self._leaders = leaders
        self._board = board
        self._gate = gate
        self._registers = registers
        self._waits = waits
        self._reports = PendingRequests[ChainView](driver, waits)
        self._lists = PendingRequests[TasksListed](driver, waits, FIRST_REQUEST)
        self._announcements = PendingRequests[RunAnswered](driver, waits, FIRST_REQUEST)
        self._joined = JoinedCalls(driver, leaders, waits)

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {
            "chain.post": self.post,
            "chain.wait": self.wait,
            "chain.cancel": self.cancel,
            "chain.catch-up": self.catch_up,
        }

    def notify(self, event: msgspec.Struct) -> None:
        """Pass an answer from the core to the pending request that waits for it."""
        if isinstance(event, ChainReported):
            self._reports.answer(event.request, event.report)
        elif isinstance(event, TasksListed):
            self._lists.answer(event.request, event)
        elif isinstance(event, TaskLookedUp):
            self._joined.lookups.answer(event.request, event)
        elif isinstance(event, RunAnswered):
            self._announcements.answer(event.request, event)

    async def post(self, arguments: Any) -> dict[str, Any]:
        """Answer ``chain.post``, once the entries and the chain's row are stored."""
        asked = checked(arguments, Post)
        await self._gate.wait()
        owner, encoded = owner_in(asked.cause), encode_marked(asked.edits)
        edits, plain = decode_marked(encoded), decode_plain(encoded)
        key = _digest(owner, asked.key, "" if asked.key else asked.nonce)
        key = _digest(key, asked.poster) if asked.poster else key
        terms = asked.budget, asked.ask, asked.priority, asked.max_tasks
        fingerprint = _digest(sorted(plain, key=lambda edit: edit["key"]), terms)
        # The leader holds back another peer's proposal while the first one may still be writing.
        proposed = chain_id(key, _digest(key, asked.nonce, self._core.peer))
        proposed = _marked(proposed, asked.poster) if asked.poster else proposed
        claim = PostChain(proposed, key, owner, fingerprint)

        def write_of(chain: bytes) -> dict[str, Any]:
            cause = opened(
                asked.cause, chain, budget=asked.budget, asks=asked.ask, priority=asked.priority,
                max_tasks=asked.max_tasks,
            )  # fmt: skip
            step = _digest(chain)[:SOURCE_BYTES]
            order = {"turn": asked.turn, "step": step, "replaces": asked.replaces}
            guards = {"line": asked.line, "may_drop": asked.may_drop}
            return {"edits": edits, "cause": cause, **order, **guards}

        # A post that is refused must not use up its key.
        write = write_of(claim.chain)
        keys = self._board.check(write | {"replaces": None, "may_drop": None}) if edits else ()
        conflict = self._conflict(asked, write) if edits else None
        try:
            # An earlier try may have written, and its own reactions may have changed the entries.
            posted = await self._store(replace(claim, is_repeat=conflict is not None))
        except Refused as refused:
            raise conflict if conflict and refused.kind == NO_SUCH_POST else refused from None
        answer: dict[str, Any] = {"chain": posted.chain.hex()}
        if not asked.key:  # Others may share a chain that has a key.
            await self._announce(posted.chain)
        if posted.is_written:
            return answer
        claim = replace(claim, chain=posted.chain, vector=b"", keys=keys)
        if not edits:
            await self._store(claim)
            return answer
        terms_known = msgspec.to_builtins(self._core.tasks.features.reactions.terms())
        entries = {full_key(each["key"]): each.get("value") for each in edits}
        if warning := why_unselected(entries, [*map(rule_of, terms_known)]):
            answer["warning"] = warning
        written = await self._board.post(write_of(posted.chain))
        if written is None:
            await self._store(replace(claim, keys=()))
            return {"chain": answer["chain"], "replicated": None}
        # The ops may be those of an earlier try at another peer.
        ops = encode([(written.writer, written.generation, written.first + written.count - 1)])
        vector = joined(self._core.board.key_versions.own_writes(), ops)
        await self._store(replace(claim, vector=vector))
        return answer | ({"overtaken_by": written.overtaken_by} if written.overtaken_by else {})

    def _conflict(self, asked: Post, write: dict[str, Any]) -> Refused | None:
        """Return why the entries that a post replaces forbid it, or None if they do not."""
        seen = asked.replaces
        if seen is not None and self._board.has_changed(seen, asked.cause, asked.line):
            text = (
                f"{seen.key} has changed since this reaction saw it, and a post that yields would "
                "use up its key: read the entry again, or leave out `key`"
            )
            return Refused("EntryChanged", text) if asked.key else None
        try:
            self._board.check(write)
        except Refused as refused:
            advice = "A post takes these options as `Edits().put(key, value, …)`"
            return Refused(refused.kind, f"{refused.message}. {advice}")
        return None

    async def _announce(self, chain: bytes) -> None:
        """Have a handler's chain stop with its task, before any of its entries is written."""
        job = SESSION.get().running_job
        if job is not None and job.principal != VOTER_PRINCIPAL:
            await ask_about_run(self._announcements, PostAnnounced(0, job.task, job.attempt, chain))

    async def _store(self, request: PostChain) -> Posted:
        home = home_of(request.chain, await self._leaders.count())
        try:
            return await self._leaders.ask(home, request, Posted, is_write=True)
        except Refused as refused:
            if refused.kind != "OutcomeUnknown" and request.vector is None:
                raise
            text = f"the post is not confirmed: {refused.message}; repeat it with the same key"
            raise Refused("OutcomeUnknown", text, RETRY_NS) from None

    async def add_writes(self, cause: bytes, keys: Iterable[str]) -> None:
        """Record this peer's latest writes to `keys` with the posted chains that `cause` names.

        Those chains then do not count as finished until the reactions have seen these writes.
        """
        vector, named = self._core.board.key_versions.own_writes(), tuple(map(full_key, keys))
        for chain in chains_in(cause):
            home = home_of(chain, await self._leaders.count())
            await self._leaders.ask(
                home, AddWrites(chain, vector, named), ChainTasks, is_write=True
            )

    async def note_vote(self, cause: bytes) -> None:
        """Have the posted chains that `cause` names wait for the voters of a vote that follows."""
        roll = self._core.voting.electorate
        if roll is not None:
            for chain in chains_in(cause):
                home = home_of(chain, await self._leaders.count())
                # It does no harm to note a vote that is then refused, so no outcome is unknown.
                note = NoteVote(chain, roll.electors)
                await self._leaders.ask(home, note, ChainTasks, is_write=False)

    async def cancel(self, arguments: Any) -> dict[str, Any]:
        """Answer ``chain.cancel``, once the cancellation is complete or the time is up."""
        asked = checked(arguments, _Cancel)
        return await self._follow(asked, asked.user or "a client")

    async def wait(self, arguments: Any) -> dict[str, Any]:
        """Answer ``chain.wait``, once the chain is at rest or the time is up."""
        return await self._follow(checked(arguments, _Wait), None)

    async def _follow(self, asked: _Wait, cancel_by: str | None) -> dict[str, Any]:
        left_ms = math.inf if asked.wait_ms is None else asked.wait_ms
        ends = self._waits.time() + left_ms / 1000
        while True:
            wait_ms = int(min(left_ms, SLICE_MS))
            view = await self._view(asked.chain, wait_ms, asked.owner, cancel_by)
            left_ms = max(0, (ends - self._waits.time()) * 1000)
            if view.state == "running" and left_ms >= 1:
                continue
            if view.state == "failed" and await self._joined.clear(view.chain):
                continue
            is_here = await self._board.vectors.reach(view.vector)
            if not is_here and view.state == "done":
                # A chain with other states may have writes that are lost.
                pending = (ChainPending("writes", "", "", BEHIND),)
                view = replace(view, state="running", pending=pending)
                if (left_ms := max(0, (ends - self._waits.time()) * 1000)) >= 1:
                    continue
            SESSION.get().add(view.vector)
            report = await self._report(asked.chain, view, is_here)
            answer = {**msgspec.to_builtins(report), "seen": view.vector}
            return answer if view.has_ledger else answer | {legacy.MARK: True}

    async def catch_up(self, arguments: Any) -> dict[str, Any]:
        """Answer ``chain.catch-up``, by which runs from before version 11 wait for writes."""
        ends, is_stale = self._waits.time() + WAIT_S, False
        for vector in checked(arguments, _Seen).seen:
            is_stale |= not await self._board.vectors.reach(vector, ends - self._waits.time())
        return {"stale": is_stale}

    async def owned_at_rest(self, owner: str) -> list[str]:
        """Return the ids of an owner's posted chains, or raise `Refused` if one still runs."""
        posted: list[bytes] = []
        for partition in range(await self._leaders.count()):
            asked = ListOwnedChains(owner)
            ask = partial(self._leaders.ask, partition, kind=OwnedChains, is_write=False)
            while (page := await ask(asked)).after is not None:
                posted += page.chains
                asked = replace(asked, after=page.after)
        found = []
        for chain in map(bytes.hex, posted):
            try:
                await self._require_rest(chain)
            except Refused as error:
                if error.kind != "UnknownChain":  # Otherwise it has just expired.
                    raise
            else:
                found.append(chain)
        return found

    async def _require_rest(self, chain: str) -> None:
        view = await self._view(chain, 0, None)
        if _is_in_doubt(view):
            view = await self._view(chain, DOUBT_MS, None)
        if _is_in_doubt(view):
            why = _pending(view.pending[0]).why
            raise Refused("NotEnded", f"the chain {chain} may still be at work: {why}; try again")
        if view.state == "running" or view.is_cancelling:
            text = f"the chain {chain} is still at work; wait for it, or cancel it first"
            raise Refused("NotEnded", text)

    async def tasks_at_rest(self, chain: str) -> list[str]:
        """Return the ids of all tasks of a chain, or raise `Refused` if it is still running."""
        await self._require_rest(chain)
        found: list[str] = []
        for partition in range(await self._leaders.count()):
            asked = ListChainTasks(bytes.fromhex(chain))
            ask = partial(self._leaders.ask, partition, kind=ChainTasks, is_write=False)
            while tasks := (await ask(asked)).tasks:
                found += tasks
                asked = replace(asked, after=tasks[-1])
        return found

    async def forget(self, chain: str) -> None:
        """Delete a posted chain's stored status, writes and failures from all partitions.

        The partition that registered the post goes last, so that a retry still finds the chain.
        """
        count, asked = await self._leaders.count(), ForgetChain(bytes.fromhex(chain))
        for partition in sorted(range(count), key=home_of(asked.chain, count).__eq__):
            await self._leaders.ask(partition, asked, ChainTasks, is_write=True)

    async def _view(
        self, chain: str, wait_ms: int, owner: str | None, cancel_by: str | None = None
    ) -> ChainView:
        await self._leaders.count()
        command = partial(
            AwaitChain, chain=bytes.fromhex(chain), wait_ms=wait_ms, owner=owner,
            cancel_by=cancel_by,
        )  # fmt: skip
        view = await self._reports.ask(command)
        may_cancel_any = cancel_by is not None and owner is None
        if view.state == "unknown" and may_cancel_any and await self._may_have_hops(chain):
            view = await self._reports.ask(partial(command, may_be_unposted=True))
        if view.state == "unknown":
            raise Refused(
                "UnknownChain",
                f"no chain {chain} has been posted, or it has expired or was erased; `mesh trace "
                "KEY` shows what has followed from any other write",
            )
        return view

    async def _may_have_hops(self, chain: str) -> bool:
        """Return False if every partition says that it has no task of a chain."""
        listed = await self._lists.ask(partial(ListTasks, limit=1, only=Selection(chain=chain)))
        return bool(listed.views or listed.unavailable or listed.unsearched_before)

    async def _report(self, chain: str, view: ChainView, is_here: bool) -> ChainReport:
        assert view.state != "unknown", "`_view` has refused it"
        known, parts = dict(view.parts), dict[str, list[tuple[int, ...]]]()
        for kind, key in view.written:
            if kind == ENTRY:
                parts.setdefault(full_prefix(key), []).append(known.get(key, ()))
        written, superseded = sorted(parts), []
        for number, key in enumerate(written if is_here else (), 1):
            if self._board.is_superseded(key, view.chain, joined_parts(parts[key]), view.posted_ms):
                superseded.append(key)
            if not number % TURN_KEYS:
                await self._waits.sleep(0)
        spent = view.spent if view.has_ledger else await legacy.bill(self._registers, view)
        joins = self._core.tasks.features.reactions.joins() if view.notices else set()
        return ChainReport(
            chain=chain, state=view.state, tasks=view.tasks, spent=by_unit(spent),
            written=written, superseded=superseded, failed=list(map(_failed, view.failed)),
            pending=list(map(_pending, view.pending)), is_cut=view.is_cut or not is_here,
            is_cancelling=view.is_cancelling,
            _missed=[_missed(it, joins) for it in view.notices if not it.task] or msgspec.UNSET,
            _children=[_failed(each) for each in view.notices if each.task] or msgspec.UNSET,
            _incomplete=list(map(_incomplete, view.incomplete)) or msgspec.UNSET,
            _absent=self._registers.absent_electors() or msgspec.UNSET,
        )  # fmt: skip


def _is_in_doubt(view: ChainView) -> bool:
    """Return whether a chain counts as running although none of its work is known to be open."""
    kinds = {each.kind for each in view.pending}
    return view.state == "running" and bool(kinds) and kinds <= {"partition", "writes"}


def _missed(miss: ChainFailure, joins: set[str]) -> FailedWork:
    if miss.error_kind == EXPIRY:
        why = f"it expired first; {EXPIRED_ADVICE}"
    elif miss.error_kind == EDIT:
        why = "it was written again while its kept state waited, and that withdraws the state"
    else:
        advice = missed_advice(miss.skill, miss.error_kind, is_join=miss.skill in joins)
        why = f"{miss.error_kind} wrote it back first; {advice}"
    return FailedWork(kind="EntryMissed", why=why, name=miss.skill, key=miss.source)


def _failed(failure: ChainFailure) -> FailedWork:
    if not failure.task:
        return FailedWork(kind=failure.error_kind, why=failure.source)
    return FailedWork(
        kind=failure.error_kind, name=failure.skill, key=failure.source, task=failure.task
    )


def _incomplete(gap: ChainGap) -> FailedWork:
    return msgspec.structs.replace(_failed(gap), why=gap.lacks and f"it ran without {gap.lacks}")


def _pending(pending: ChainPending) -> PendingWork:
    if pending.kind == "partition":
        why = f"partition {pending.source} has not answered: {pending.why}"
        return PendingWork(kind=pending.kind, why=why.removesuffix(": "))
    return PendingWork(
        kind=pending.kind, why=f"it waits for {pending.why}" if pending.why else "it is running",
        name=pending.name, key=pending.source, task=pending.task,
    )  # fmt: skip


def _digest(*parts: object) -> bytes:
    encoded = msgspec.msgpack.encode(parts, order="deterministic")
    return blake2b(encoded, digest_size=16, person=b"mesh post").digest()
