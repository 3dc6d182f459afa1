"""The requests about the blackboard, its posted chains, and blobs."""

from collections.abc import Mapping
from typing import Any

from mesh.local.verbs.verb import ALWAYS, Repeats, Sender, Verb

ADDING_ACTIONS = ("increment", "append", "deposit")
"""The actions that add to an entry's value, and so would count twice if they were repeated."""


def _counts_once(given: Mapping[str, Any]) -> bool:
    edits = given.get("edits")
    return bool(given.get("once")) or not any(
        isinstance(edit, dict) and edit.get("action") in ADDING_ACTIONS
        for edit in (edits if isinstance(edits, list | tuple) else ())
    )


UNLESS_IT_ADDS = Repeats(
    "unless an edit increments, appends or deposits, and there is no `once`", _counts_once
)
VERBS = (
    Verb(
        "board.status",
        "Say whether this peer's copy of the blackboard is current.",
        result='`{"state", "reason", "fetched", "total"}`. While the state is `catching-up`, '
        "reads and writes wait for 5 s, and are then refused as `CatchingUp` with a time to "
        "repeat them. While it is `stale`, the `answer` to a read has `is_board_stale`, except "
        "for callers with tokens and jobs with an exclusive key. So has the answer to a job's "
        "read or write if it goes on without [writes that led to "
        "it](../design/blackboard.md#a-tasks-vector).",
        senders=Sender.TOKEN | Sender.ANY_WORKER | Sender.QUOTE,
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "board.get",
        "Read an entry.",
        arguments="key version_of",
        passes_any=True,
        result="The entry, or null.",
        senders=Sender.TOKEN | Sender.ANY_WORKER | Sender.QUOTE,
        writes=False,
        repeats=ALWAYS,
        is_large=True,
        board="reads",
    ),
    Verb(
        "board.scan",
        "List entries.",
        arguments="prefix after limit paged embeddings where keys_only explain to_delete "
        "version_of within",
        passes_any=True,
        notes="`prefix`, `after` (a key), `limit`, `embeddings` (true for whole entries), "
        "`paged`, `where`, `keys_only`, `explain` (answers with a `hint` if the filter takes an "
        "entry's text for a number or a list), `to_delete` (leaves out `mesh/`, needs a token's "
        "right to write, and answers in `mixed` with the keys of which only some items pass the "
        "filter).",
        result='Entries, in the order of their keys. With `paged`, the answer is `{"entries", '
        '"more"}` and has at most about 8 MiB; while `more` is true, ask again with the last key '
        "as `after`. With `where` or `keys_only`, the answer has `after` for that, because the "
        "filter applies after the page is cut. "
        "Without `paged`, an answer of more than 32 MiB is refused.",
        senders=Sender.TOKEN | Sender.ANY_WORKER | Sender.QUOTE,
        writes=False,
        repeats=ALWAYS,
        is_large=True,
        board="reads",
    ),
    Verb(
        "board.changes",
        "Wait for changes of entries.",
        arguments="prefix since limit wait_ms version_of within",
        passes_any=True,
        notes='`prefix`, `since` (a cursor, or "" to start with all existing entries; omit it to '
        "get only new changes), `limit`, `wait_ms`.",
        result='`{"changes": [{"key", "entry", "position"}], "begun", "cursor", "reset"}`, as '
        "soon as there are changes. Ask again with `cursor` as `since`.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        writes=False,
        repeats=ALWAYS,
        waits=True,
        can_withdraw=True,
        board="reads",
    ),
    Verb(
        "board.search",
        "Search entries by meaning, by words or by a filter.",
        arguments="vector embedding text where count offset prefix within",
        passes_any=True,
        notes="`vector` (numbers, or float32 little-endian), `text`, "
        "[`where`](../build/search.md#filters), `count`, `offset`, `prefix`, `within` (a list of "
        "allowed prefixes). `embedding` is another name for `vector`.",
        result='`{"key", "score", "type", "value", "writer"}`, the best first. With `offset` each '
        "has its `rank`.",
        senders=Sender.TOKEN | Sender.ANY_WORKER | Sender.QUOTE,
        writes=False,
        repeats=ALWAYS,
        can_withdraw=True,
        is_large=True,
        board="reads",
    ),
    Verb(
        "board.sql",
        "Run a read-only SQL query.",
        arguments="sql params limit seconds everywhere searches",
        passes_any=True,
        notes="`sql`, `params` (a list for each `?`, or an object for `:name`), `limit`, "
        "`seconds`, `everywhere`, `searches` (the arguments of `board.search`, by table name).",
        result='`{"columns", "rows", "cut"}`, and `partial` (true) if the peer may have had only '
        "a part of a group of edits. With `everywhere` (true), it also has `left`, the number of "
        "older tasks that were omitted, and is refused as `Unavailable` if a peer or a partition "
        "does not answer.",
        senders=Sender.ALL_RUNS | Sender.WORKER,
        writes=False,
        repeats=ALWAYS,
        can_withdraw=True,
        board="reads",
    ),
    Verb(
        "board.author",
        "Find the attempt that wrote an entry.",
        arguments="key",
        from_host="seen",
        result='`{"task", "attempt"}`: the attempt that the `job` of the entry\'s last write '
        "has named. Refused as `UnknownEntry`, or as `EntryChanged` if `seen` is given and is not "
        "the entry's version.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        writes=False,
        repeats=ALWAYS,
        board="reads",
    ),
    Verb(
        "board.chain",
        "Find the chain that wrote an entry.",
        arguments="key with_write",
        passes_any=True,
        result='`{"key", "chain"}`: the full key, and the chain of its newest write or `""`. '
        "`with_write` adds `write`, which is null or has the entry's `type`, its size in `bytes`, "
        "its `value` up to 64 KiB, and the `run` and the `posts` of that write. With that `chain` "
        "in `only`, `tasks` lists the chain's hops and writers. Each has `written`, and a `cause` "
        "with `chain`, `hop`, `run`, `after`, `kind`, `source`, `name` and `budgets`.",
        senders=Sender.ALL_RUNS,
        writes=False,
        repeats=ALWAYS,
        board="reads",
    ),
    Verb(
        "board.write",
        "Change entries.",
        arguments="edits durability once turn where payer may_drop update keeps_expiry",
        from_handlers="cause replaces step line",
        notes="`edits`, which are applied atomically; `durability` (`process` or `disk`); "
        "optionally `once`, for a [write that counts "
        "once](../design/blackboard.md#writes-that-count-once): `id` and `begun_ms`, which are "
        "equal in all tries, `attempt`, and `settled`, the id of an earlier write that had one "
        "try and will have no other; optionally `turn`, against [late "
        "writes](../design/blackboard.md#late-writes): a list of the source (up to 8 bytes), the "
        "number, and whether only this request has that number; optionally `step`, up to 8 bytes "
        "that are equal in all tries of [one step](../design/blackboard.md#repeated-steps) and in "
        "no other write; optionally `payer`, a list of a principal, its budget (amounts as in "
        "`submit`, or null) and `ask`, which cover the work that the write starts. The `payer` of "
        "a token's or a handler's write is ignored. If there is a list `may_drop`, only the puts "
        "of its keys remove an embedding. Any other put that would remove one is refused, and so "
        "is a delete with `guards_embedding`. With `update`, a ticket from `board.begin-update`, "
        "the only edit must be a put, which is made unless the entry has changed since. In that "
        "case `replicated` is null. With `keeps_expiry`, that put keeps the entry's expiry.",
        result='`{"replicated"}`. An edit with `if_selected` is left out unless its entry exists '
        "and passes the request's `where`, and `kept` then counts those that exist and stay. A "
        "put may have `keeps_embedding`, `keeps_expiry`, or `is_beside` to add a value to a "
        "multivalue. The answer also has `overtaken_by`, the source's number in the cell, if such "
        "a request was late.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        repeats=UNLESS_IT_ADDS,
        board="writes",
        starts="write",
    ),
    Verb(
        "board.begin-update",
        "Read an entry in order to update it.",
        arguments="key conflicts",
        notes="`key`; `conflicts`, how often this [update](../design/blackboard.md#updates) has "
        "been too late. A token needs the rights to read and to write the key.",
        result='`{"value", "ticket"}`. The value is null if there is no entry. Other updates of '
        "the key then wait for a few seconds, until the ticket comes back with a `board.write` or "
        "a `board.cancel-update`.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        writes=False,
        repeats=ALWAYS,
        board="reads",
    ),
    Verb(
        "board.cancel-update",
        "Give up an update.",
        arguments="key update",
        notes="`key`; `update`, the ticket.",
        result="Null.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "board.events",
        "Wait for this peer's events.",
        arguments="cursor from_end kinds task limit wait_ms",
        passes_any=True,
        result='`{"events", "cursor", "gap", "more"}`.',
        senders=Sender.ALL_RUNS | Sender.WORKER,
        writes=False,
        repeats=ALWAYS,
        waits=True,
        can_withdraw=True,
    ),
    Verb(
        "events.search",
        "Search a member's events.",
        arguments="peer query cursor",
        notes="`peer` (an id), `query` (`kinds`, `ids`, `prefix`), `cursor`.",
        result='`{"lines", "cursor", "more"}`: a page of that member\'s events about tasks, '
        "as JSON lines. Refused as `Unavailable` if it is silent.",
        senders=Sender.ALL_RUNS,
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "chain.post",
        "Post entries that begin a chain.",
        arguments="edits nonce key budget ask priority max_tasks turn payer may_drop",
        from_handlers="cause replaces line",
        from_host="poster",
        notes="`edits`, which are puts; `nonce`, a text that is equal "
        "in all tries of this post and in no other; optionally `key`, `budget` (amounts as in "
        "`submit`), `ask`, `priority`, `max_tasks`, and `turn`, `payer`, `may_drop`, `cause`, "
        "`replaces` and `line` as for `board.write`.",
        result='`{"chain"}`, `warning` if no reaction selects any entry, and `overtaken_by` as '
        "for `board.write`. `replicated` is null if it has yielded. It is safe to repeat at any "
        "peer.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        repeats=ALWAYS,
        board="writes",
        starts="post",
    ),
    Verb(
        "chain.wait",
        "Wait until a chain is at rest.",
        arguments="chain wait_ms",
        from_host="owner",
        notes="`chain`, `wait_ms` (0 by default, or null for no limit).",
        result="The keys of [`mesh chain show`](cli.md#mesh-chain-show), and the version vector "
        "`seen`, as soon as the chain is at rest.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        writes=False,
        repeats=ALWAYS,
        waits=True,
        can_withdraw=True,
        is_large=True,
        board="passes",
        reports_chain=True,
    ),
    Verb(
        "chain.cancel",
        "Cancel a chain.",
        arguments="chain wait_ms",
        from_host="owner user",
        result="What `chain.wait` answers, as soon as the cancellation is complete.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        repeats=ALWAYS,
        waits=True,
        board="passes",
        reports_chain=True,
    ),
    Verb(
        "chain.catch-up",
        "Wait until this peer has a chain's writes.",
        arguments="seen",
        notes="`seen`, a list of version vectors from `chain.wait`.",
        result='`{"stale"}`, once the peer has those writes, or with true after 5 s. A worker '
        "asks this after it has replayed a report in a run that has no version vector.",
        senders=Sender.ANY_WORKER,
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "blob.put",
        "Store a piece of a blob, of at most 4 MiB.",
        arguments="upload offset data size last",
        from_host="holder task",
        notes="`upload` (0 for the first piece, and then the number from the answer), `offset`, "
        "`data` (bytes or base64 text), `size` (the total size, if it is known), `last`. The "
        "peer adds a handler's `task`, whose erasure then removes the blob.",
        result='`{"upload", "offset"}`, which says where to continue. The piece with `last` is '
        'answered with the reference, `{"blob", "size", "at"}`, and with `copies`, the number of '
        "disks that it is on. Refused as `TooLarge`, `QuotaExceeded`, `DiskFault`, `Unavailable` "
        "(no [lasting copy](../design/blackboard.md#lasting-copies) could be made), `Busy` (with "
        "a retry time), `WrongOffset` or `UnknownUpload`. After the last of these, start again: "
        "an upload that is idle for a minute is dropped.",
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        repeats=ALWAYS,
        rival_may_repeat=True,
    ),
    Verb(
        "blob.fetch",
        "Have this peer fetch a blob.",
        arguments="blob at wait_ms",
        notes="`blob`, `at`, `wait_ms` (up to 20,000).",
        result='The peer fetches the blob, and answers `{"blob", "here", "have", "size"}` when it '
        "has arrived or `wait_ms` has passed. Repeat the request until the blob has arrived, "
        "because the fetch continues only while some client is asking for it. Refused as "
        "`NoHolder`, `HolderAway`, `QuotaExceeded` or `DiskFault`.",
        senders=Sender.TOKEN | Sender.ANY_WORKER | Sender.QUOTE | Sender.REPLAY,
        writes=False,
        repeats=ALWAYS,
        waits=True,
        stays_at_peer=True,
    ),
    Verb(
        "blob.read",
        "Read a piece of a blob, of at most 4 MiB.",
        arguments="blob offset bytes",
        result='`{"data", "size"}`, with verified data from a blob that this peer has. If it is '
        "refused as `UnknownBlob` or `Damaged`, fetch the blob and try again.",
        senders=Sender.TOKEN | Sender.ANY_WORKER | Sender.QUOTE | Sender.REPLAY,
        writes=False,
        repeats=ALWAYS,
        is_large=True,
        stays_at_peer=True,
    ),
    Verb(
        "blob.ls",
        "List the blobs at this peer.",
        result='`{"blobs": [{"blob", "size", "kept"}], "used", "quota", "blobs_left"}`.',
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        writes=False,
        repeats=ALWAYS,
        stays_at_peer=True,
    ),
    Verb(
        "blob.rm",
        "Remove a blob.",
        arguments="blob",
        from_host="holder",
        result='`{"blob", "removed"}`.',
        senders=Sender.TOKEN | Sender.ANY_WORKER,
        repeats=ALWAYS,
    ),
)
