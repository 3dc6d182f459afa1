# Made of mesh/local/api/async_board.py by `make unasync`: change that one.
"""The blackboard API, for synchronous code.

This module is independent of how requests are transported. Every peer has a full replica of the
blackboard, so a read contacts no other peer.

Keys have the form ``space/name``, and a key without a slash is in the space ``default``. Values are
JSON data, or anything that can be converted to it, such as dataclasses, structs and dates.
"""

import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Generic, TypeVar

from msgspec import UNSET, UnsetType

from mesh.definitions.where import can_miss_text, missing_dollar
from mesh.definitions.where import parse as parse_where
from mesh.local.errors import MeshError, Refused
from mesh.local.generated.chain import Chain
from mesh.local.generated.strong import StrongBoard
from mesh.local.parsing.durations import Duration
from mesh.local.requests.board_prefixes import (
    MissedText,
    MissingSlash,
    deletion_asked,
    doomed_asked,
    explanation_asked,
    portion_asked,
    probe_asked,
    require_whole_name,
    slash_hint,
)
from mesh.local.requests.board_requests import (
    EVENTS_WAIT_MS,
    PAGE,
    ROWS,
    SECONDS,
    Answer,
    BoardAsked,
    BoardStatus,
    Change,
    Edits,
    Entry,
    Found,
    Parameters,
    Written,
    changes_asked,
    changes_of,
    entry_asked,
    events_asked,
    events_of,
    full_prefix,
    mark_asked,
    restoring,
    search_asked,
    sql_asked,
    status_asked,
    typed,
)
from mesh.local.requests.chains import post_asked
from mesh.local.requests.embedding import Embedder, Vector, vector_of
from mesh.local.requests.update_requests import Update, applied, type_taken

T = TypeVar("T")


class Board:
    """The blackboard, a key-value store that all peers share, for synchronous code.

    Every peer has a full replica, and the replicas are eventually consistent. A key holds a
    register (a single value), a multivalue, a counter, a set, a map, a log or a pheromone (a number
    that decays over time). When a write returns, it is on the peer's disk, and also on another
    peer's if one is alive.

    It is ``client.board``, ``ctx.board`` (whose calls are awaited) and ``ctx.board_sync``. Keys
    have the form `space/name`, and a name without a slash is in the space `default`.

    `Refused` has the following kinds. Except for the last one, they mean that nothing has changed,
    unless `delete_many` says otherwise.

    - `WrongType`: the key has another type. Delete it first, or use another key.
    - `BadKey`, `BadValue`, `InvalidInput`: the key is not valid, or the value is not valid for this
      operation.
    - `TooLarge`: a value, a key or a request is over its limit, which the message names.
    - `OverQuota`: the peer has used up its quota under the prefix's policy, or the blackboard is
      full.
    - `NotAllowed`, `SchemaMismatch`: the prefix's policy requires a role that the peer lacks, or
      the value does not match the policy's schema.
    - `EntryChanged`, `EntryMissing`: a reaction's write to its own entry could lose an edit, and
      cannot yield to it. The message says what to do.
    - `BadCursor`, `InvalidSql`, `BadVector`, `NoEmbedder`: errors of `watch` and of queries.
    - `OutcomeUnknown`: the connection broke before an `increment`, `append` or `deposit` was
      answered, so it may have been applied. Read the value before you repeat it. The client retries
      other writes by itself.
    """

    def __init__(self, ask: Callable[[BoardAsked], Any]) -> None:
        """`ask` sends a request to the peer and returns the reply."""
        self._ask = ask

    @property
    def strong(self) -> StrongBoard:
        """A separate, strongly consistent store with compare-and-set, transactions and leases.

        A quorum of the voting peers commits each call before it returns.
        """
        return StrongBoard(self._ask)

    # Reading.

    def status(self) -> BoardStatus:
        """Returns whether the peer's copy is current, catching up or stale. This never waits.

        Reads and writes wait while a peer catches up after a start or a loss of contact. A peer
        that is cut off answers from its own copy, which is then stale.
        """
        status: BoardStatus = self._ask(status_asked())
        return status

    def get(self, key: str, default: Any = None) -> Any:
        """Returns the plain value of a key, or `default` if the key is absent."""
        entry: Entry | None = self._ask(entry_asked(key))
        return default if entry is None else entry.value

    def entry(self, key: str) -> Entry | None:
        """Returns a key's value with its metadata as an `Entry`, or None if the key is absent."""
        found: Entry | None = self._ask(entry_asked(key))
        return found

    def ls(
        self, prefix: str = "", *, limit: int | None = None, where: Mapping[str, Any] | None = None
    ) -> Iterator[Entry]:
        """Yields the entries whose keys start with `prefix`, in key order.

        As with keys, a prefix without a slash is in the space ``default``. "" matches all keys.
        Entries are read page by page, so concurrent changes may or may not be seen.

        Args:
            prefix: The start of the keys.
            limit: The most entries to yield.
            where: A filter as for `search`. It uses no index, and has no limit on its results.
        """
        after: str | None = ""
        count = 0
        while after is not None and (limit is None or count < limit):
            left = PAGE if limit is None else min(PAGE, limit - count)
            size = left if where is None else PAGE
            page, after = self._ask(portion_asked(prefix, after, size, where))
            for each in page[:left]:
                count += 1
                yield each
        if after is None and not count:
            self._warn_of_mistake(prefix, where)

    def export(
        self, prefix: str = "", *, where: Mapping[str, Any] | None = None
    ) -> Iterator[Entry]:
        """Yields the entries that `ls` would, in a form that `restore` can write.

        Unlike those from `ls`, the entries include their embeddings, and their parts' expiry times.
        """
        after: str | None = ""
        is_empty = True
        while after is not None:
            page, after = self._ask(portion_asked(prefix, after, PAGE, where, True))
            for entry in page:
                is_empty = False
                yield entry
        if is_empty:
            self._warn_of_mistake(prefix, where)

    def sense(self, key: str) -> float:
        """Returns the current strength of a pheromone, or 0.0 if the key is absent.

        A pheromone is a number that `deposit` adds to and that decays over time.

        Raises:
            Refused: The key is not a pheromone (``WrongType``).
        """
        return float(self._ask(mark_asked(key)))

    def watch(self, prefix: str = "", *, since: str | None = None) -> Iterator[Change]:
        """Yields changes to the keys that start with `prefix` as they happen, indefinitely.

        A key that changed several times between two polls is reported once, with its latest value.

        Args:
            prefix: The key prefix, or "" for all keys.
            since: The cursor of an earlier change to resume after, which may come from any peer. ""
                yields all existing entries first. By default only new changes are yielded.
        """
        is_first = True
        while True:
            answer = self._ask(changes_asked(prefix, since))
            if is_first and not answer["changes"]:
                self._warn_of_mistake(prefix)
            is_first = False
            yield from changes_of(answer)
            since = answer["cursor"]

    def sql(
        self,
        sql: str,
        params: Parameters = (),
        *,
        limit: int = ROWS,
        seconds: Duration = SECONDS,
        everywhere: bool = False,
        searches: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> Answer:
        """Runs a read-only SQL query on the blackboard and on the mesh's records of its work.

        Its views are ``entries``, ``strong``, ``tasks``, ``attempts``, ``awards`` and ``events``.

        Args:
            sql: One read-only statement.
            params: The values for ``?`` placeholders, or a dict for ``:name`` placeholders, so that
                nothing needs quoting. Lists and objects are bound as JSON text, for ``json_each``.
            limit: The maximum number of rows to return, up to 100,000.
            seconds: The timeout, up to 20 seconds. It includes the time spent waiting for others.
            everywhere: If true, the views `tasks` and `attempts` cover the newest 10,000 tasks of
                all peers, and name each task's leader in ``custodian``. Otherwise they cover only
                the home peer's work.
            searches: Searches whose results become tables with the columns ``key``, ``score`` and
                ``rank``, such as ``{"hits": {"text": "refund"}}``. Each takes a ``vector``, and
                ``text``, ``where``, ``prefix``, ``k`` and ``offset`` as `search` does. ``k`` may be
                10,000.

        Raises:
            Refused: The kind is ``InvalidSql``, ``TimedOut``, ``TooLarge`` or ``Busy``. Reading
                ``strong`` can also be refused as ``NoQuorum`` or ``NotElector``, and
                `everywhere` as ``Unavailable`` if a peer or a partition does not answer.
        """
        answer: Answer = self._ask(sql_asked(sql, params, limit, seconds, everywhere, searches))
        for each in (searches or {}).values():
            where = None if answer.rows else each.get("where")
            self._warn_of_mistake(each.get("prefix", ""), where)
        return answer

    def search(
        self,
        wanted: Vector | str | None = None,
        k: int = 10,
        prefix: str = "",
        *,
        embed: Embedder | None = None,
        text: str | None = None,
        where: Mapping[str, Any] | None = None,
        offset: int = 0,
    ) -> list[Found]:
        """Returns the entries that best match a vector, some words or both, best first.

        A search by words follows these rules:

        - Case, the accents of Latin letters and the vowel points of Hebrew are ignored, and a digit
          is the same in every script.
        - English, Russian, Greek, Arabic and Tamil words match by their stems. English words such
          as "the" count for very little, unless they are in capitals.
        - Chinese, Japanese, Korean, Thai, Lao, Khmer and Burmese match by pairs of characters. Han
          characters also match singly, with less weight, unless the query has just two in a row.
        - Entries outside the prefix, the filter or a token's rights do not change the scores. Equal
          scores are ordered by key.
        - The mesh's own entries, such as policies, are found only with a prefix under ``mesh/``.

        To a filter, a log, a set or a multivalue is a list, and only `delete_many` sees the fields
        of its items. A filter gives a warning if its None selects a missing field without
        ``$exists``. It also gives one if a range of numbers or ``$contains`` selects nothing
        because the field is text in the first 100 entries under the prefix.

        Args:
            wanted: A query vector, or text that the embedder turns into one. It is compared with
                the entries' embeddings by cosine similarity.
            k: The number of entries to return, up to 200.
            prefix: Restricts the search to keys with this prefix.
            embed: A function from text to a vector. The default is named by ``MESH_EMBEDDER``.
            text: Words to find in the entries' values, ranked by BM25. This needs no embedder.
            where: A filter on the values' fields, which applies before ranking, such as
                ``{"team": "a", "year": {"$gte": 2020}}``. Alone, it finds entries in key order.
            offset: The number of best entries to leave out, for a later page.

        Raises:
            Refused: ``NoEmbedder``, ``BadVector`` if the query or an entry does not fit the space's
                model, or ``Busy`` if the peer is still building its index.
            ValueError: `where` is not a valid filter.
        """
        vector = None if wanted is None else vector_of(wanted, embed)
        asked = search_asked(vector, k, prefix, text, where, offset)
        found: list[Found] = self._ask(asked)
        if not found:
            if advice := missing_dollar(where):  # It may also mean a nested field.
                warnings.warn(advice, stacklevel=2)
            self._warn_of_mistake(prefix, where)
        return found

    def hint_for(self, prefix: str, where: Mapping[str, Any] | None = None) -> str:
        """Returns advice if a prefix or a filter selects nothing by mistake, or "". Internal."""
        return self._slash_hint(prefix) or self._filter_hint(prefix, where)

    def _slash_hint(self, prefix: str) -> str:
        if not prefix or "/" in prefix:
            return ""
        try:
            has_space = self._ask(probe_asked(f"{prefix}/"))
            is_meant = has_space and not self._ask(probe_asked(prefix))
        except (Refused, TimeoutError):  # For example, the token may not read that space.
            return ""
        return slash_hint(prefix) if is_meant else ""

    def _filter_hint(self, prefix: str, where: Mapping[str, Any] | None) -> str:
        if not can_miss_text(parse_where(where)):
            return ""
        try:
            return str(self._ask(explanation_asked(prefix, where)) or "")
        except (Refused, TimeoutError):
            return ""

    def _warn_of_mistake(self, prefix: str, where: Mapping[str, Any] | None = None) -> None:
        if hint := self._slash_hint(prefix):
            warnings.warn(hint, MissingSlash, stacklevel=3)
        elif hint := self._filter_hint(prefix, where):
            warnings.warn(hint, MissedText, stacklevel=3)

    def events(
        self,
        *kinds: str,
        task: str = "",
        since: str | None = None,
        follow: bool = True,
    ) -> Iterator[dict[str, Any]]:
        """Yields the events that the connected peer has logged, in order. Each has a `cursor`.

        Args:
            *kinds: The names of events or of groups, such as ``tasks``. The default is all events.
            task: Yields only the events that name this task.
            since: The cursor of an earlier event to resume after. "" starts at the oldest retained
                event. By default only new events are yielded.
            follow: Whether to keep waiting for new events indefinitely.

        Yields:
            Events as docs/reference/events.md describes them. ``log.gap`` means that the events
            after the cursor are no longer retained.
        """
        while True:
            wait_ms = EVENTS_WAIT_MS if follow else 0
            answer = self._ask(events_asked(kinds, task, since, wait_ms))
            yield from events_of(answer)
            if not follow and not answer["more"]:
                return
            since = answer["cursor"]

    # Writing.

    def write(self, edits: Edits, *, durable: bool = False) -> Written:
        """Applies several edits atomically: ``board.write(Edits().put(…).add(…))``.

        With `durable`, this peer and the peer that takes the second copy both sync the edits to
        disk before this returns, so that they survive a power cut.
        """
        written: Written = self._ask(edits.asked(durable))
        return written

    def put(
        self,
        key: str,
        value: Any,
        *,
        type: str = "",
        ttl: Duration | UnsetType | None = UNSET,
        keep_ttl: bool = False,
        embedding: Vector | UnsetType | None = UNSET,
        keep_embedding: bool = False,
        durable: bool = False,
    ) -> Written:
        """Sets the value of a key.

        By default the key is a register: of several concurrent writes, the last one wins. With
        ``type="multivalue"``, all concurrently written values are kept.

        If the entry has an embedding, pass a new `embedding`, None to remove
        it, or `keep_embedding`. Otherwise the put is refused as ``BadValue``, unless it is a
        reaction's write-back, which keeps the embedding.

        A put replaces the entry's expiry too, so without `ttl` the entry is permanent. A write-back
        of an entry that expires is refused as ``BadValue`` unless it passes `keep_ttl` or `ttl`.

        Args:
            key: The key to set.
            value: A value that can be converted to JSON, of at most 48 KiB.
            type: The key's type. "" keeps the existing type, or creates a register.
            ttl: The time after which the key expires and reads as absent, or None for never.
            keep_ttl: Whether the new value expires when the one that it replaces would have.
            embedding: The vector that `search` compares.
            keep_embedding: Whether the new value keeps the embedding of the one that it replaces.
                That is refused if the value's ``embedding_model`` changes.
            durable: Whether the write must also survive a power cut.

        Raises:
            Refused: The kind is ``WrongType``, ``TooLarge``, ``OverQuota``, ``NotAllowed``,
                ``SchemaMismatch`` or ``BadKey``.
        """
        edits = Edits().put(
            key, value, type=type, ttl=ttl, keep_ttl=keep_ttl, embedding=embedding,
            keep_embedding=keep_embedding,
        )  # fmt: skip
        return self.write(edits, durable=durable)

    def update(
        self,
        key: str,
        function: Callable[[Any], Any],
        *,
        ttl: Duration | UnsetType | None = UNSET,
        embedding: Vector | UnsetType | None = UNSET,
    ) -> Any:
        """Replaces a key's value with the result of `function`, and loses no concurrent update.

        For example: ``board.update("stock/apples", lambda count: (count or 0) + 1)``. The electors
        put the updates of a key in order, so this needs their quorum. In a workflow it takes effect
        once. A plain `put` takes no part in that order, so there the last writer still wins.

        Args:
            key: The key of a register.
            function: Gets the value, or None if the key is absent, and returns the new one. The
                value is converted to the annotation of its parameter, and is otherwise plain data.
                Fields that the annotation does not declare stay in the entry.
                It is called again if somebody else has changed the entry first, so it should have
                no other effect. If it raises, nothing is written. It may be a coroutine function if
                this call is awaited.
            ttl: A new time to live, or None to remove the expiry. By default, the expiry stays.
            embedding: A new embedding, or None to remove it. By default, the embedding stays.

        Returns:
            What `function` returned in the call that has taken effect.

        Raises:
            Refused: As for `put`, or ``NoQuorum``, ``WritesMissing``, ``Busy`` or ``Full``, after
                which nothing has changed. After ``OutcomeUnknown`` or ``Unknown``, the update may
                have taken effect, or may do so within ten minutes.
            TypeError: `function` returned None, a value that cannot be stored, one that does not
                fit the annotation, or an enum or a key that would lose its type because the
                annotation does not declare it.
            msgspec.ValidationError: The stored value does not fit the annotation.
        """
        update = Update(key, ttl, embedding, type_taken(function))
        while True:
            begun = self._ask(update.begin_asked())
            try:
                value = applied(function, update.argument(begun))
                commit = update.commit_asked(begun, value)
            except Exception:
                with suppress(MeshError, OSError):  # Others then wait for a few seconds.
                    self._ask(update.cancel_asked(begun))
                raise
            if self._ask(commit):
                return value

    def put_many(
        self,
        values: Mapping[str, Any],
        *,
        ttl: Duration | UnsetType | None = UNSET,
        keep_ttl: bool = False,
    ) -> Written:
        """Sets the values of up to 4,096 keys atomically, each as `put` would."""
        edits = Edits()
        for key, value in values.items():
            edits.put(key, value, ttl=ttl, keep_ttl=keep_ttl)
        return self.write(edits)

    def post(
        self,
        entries: Mapping[str, Any] | Edits,
        *,
        budget: Mapping[str, Any] | None = None,
        priority: int | None = None,
        key: str | None = None,
        max_tasks: int | None = None,
    ) -> Chain:
        """Sets the values of up to 4,096 keys atomically, and returns the chain that they start.

        The chain has all the reactions to these entries, and whatever those cause in turn. You can
        wait for it and cancel it. A chain that a handler posts is also part of the handler's own
        chain, and is the same one in every attempt.

        Args:
            entries: The values by their keys, each of which is written as by `put`. To pass that
                method's options, such as `keep_embedding` or `ttl`, give `Edits` with only puts.
            budget: What all tasks of the chain may spend together, such as ``{"usd": 2}``.
            priority: The priority of its tasks.
            key: An idempotency key. A repeated post writes nothing, and returns the same chain.
            max_tasks: The number of tasks after which the chain stops and asks a person.

        Raises:
            Refused: As for `put`, or ``KeyConflict`` if `key` was used for another post. If
                `outcome_unknown` is set, only a `key` makes it safe to post again.
            TypeError: A budget, priority or principal, or a client's key, was set only with
                ``options(…)``, which is for calls.
        """
        return self.chain(self._ask(post_asked(entries, budget, priority, key, max_tasks)))

    def chain(self, id: str) -> Chain:
        """Returns the handle of the chain with this id, without checking that it exists."""
        return Chain(self._ask, id)

    def delete(self, key: str) -> Written:
        """Deletes a key of any type. Concurrent writes by others survive the deletion."""
        return self.write(Edits().delete(key))

    def delete_many(
        self,
        prefix: str = "",
        *,
        where: Mapping[str, Any] | None = None,
        dry_run: bool = False,
        partial: bool = False,
    ) -> int:
        """Deletes the entries under a prefix that pass a filter, and returns how many there were.

        It works in portions of up to 1,000 keys, each of which is atomic and durable. An entry that
        no longer passes the filter by then stays. If the call fails halfway, repeat it.

        Args:
            prefix: The start of the keys, which ends with a slash.
            where: A filter as for `search`. Without a prefix, it covers all spaces but ``mesh/``.
            dry_run: Whether to count the entries without deleting them.
            partial: Whether the prefix may end within a name, as ``logs/2026-`` does.

        Raises:
            ValueError: There is neither a prefix nor a filter, or one of them is not valid.
            Refused: ``Forbidden`` if a token may not read and write all of the prefix, or
                ``BadKey`` if a partial prefix matches nothing for lack of its slash.
                ``WrongType``, after the rest is deleted, if only some items of a log, a set or a
                multivalue pass the filter. It is also raised if nothing passes a filter that takes
                a stored text for a number or a list.
        """
        if not partial:
            require_whole_name(prefix)
        after: str | None = ""
        count, left = 0, list[str]()
        while after is not None:
            (keys, after), mixed = self._ask(doomed_asked(prefix, after, where))
            left += mixed
            count += len(keys) if dry_run or not keys else self._delete_keys(keys, where)
        if left and not dry_run:
            raise Refused(
                "WrongType",
                f"{count} entries were deleted, but {len(left)} stay, because only some of their "
                f"items pass the filter: delete or rewrite them by key ({', '.join(left[:10])})",
            )
        if not count and (hint := self._slash_hint(prefix)):
            raise Refused("BadKey", f"nothing was deleted, because {hint}")
        if not count and (hint := self._filter_hint(prefix, where)):
            raise Refused("WrongType", f"nothing was deleted, because {hint}")
        return count

    def _delete_keys(self, keys: list[str], where: Mapping[str, Any] | None) -> int:
        try:
            return int(self._ask(deletion_asked(keys, where)))
        except Refused as refused:
            if refused.kind != "TooLarge" or len(keys) == 1:
                raise
        half = len(keys) // 2  # Each part of a set, a map or a log counts as a change.
        first = self._delete_keys(keys[:half], where)
        return first + self._delete_keys(keys[half:], where)

    def increment(self, key: str, by: int = 1) -> Written:
        """Adds `by`, which may be negative, to the counter at `key`."""
        return self.write(Edits().increment(key, by))

    def add(self, key: str, element: Any) -> Written:
        """Adds an element to the set at `key`."""
        return self.write(Edits().add(key, element))

    def remove(self, key: str, element: Any) -> Written:
        """Removes an element from the set at `key`. A concurrent add of the same element wins."""
        return self.write(Edits().remove(key, element))

    def set(self, key: str, field: str, value: Any) -> Written:
        """Sets one field of the map (a dict) at `key`."""
        return self.write(Edits().set(key, field, value))

    def unset(self, key: str, field: str) -> Written:
        """Removes one field from the map (a dict) at `key`."""
        return self.write(Edits().unset(key, field))

    def append(self, key: str, item: Any, *, ttl: Duration | None = None) -> Written:
        """Appends an item to the log (an append-only list) at `key`."""
        return self.write(Edits().append(key, item, ttl=ttl))

    def deposit(
        self, key: str, amount: float = 1.0, *, half_life: Duration | None = None
    ) -> Written:
        """Adds `amount` to the pheromone at `key`, a number that halves every `half_life`.

        Use it for scores that should fade unless they are reinforced, and read it with `sense`. The
        default half-life is that of the key's last deposit, or else ten minutes.
        """
        return self.write(Edits().deposit(key, amount, half_life=half_life))

    def restore(self, entries: Iterable[Entry]) -> int:
        """Writes entries from `export` or `entry`, and returns how many it wrote.

        The entries may come from another mesh. Each key is replaced by its entry; see
        `Edits.restore`. A large batch is split into several consecutive requests.
        """
        written = 0
        for edits, count in restoring(entries):
            self.write(edits)
            written += count
        return written

    def copy(self, key: str, to: str) -> Written:
        """Copies the entry at `key` to the key `to`, with its type, embedding and expiry time.

        Raises:
            Refused: There is no entry at `key` (``Absent``).
        """
        entry = self.entry(key)
        if entry is None:
            raise Refused("Absent", f"there is no entry at {full_prefix(key)}")
        return self.write(Edits().restore(entry, to))

    def prefix(self, prefix: str, schema: type[T] | None = None) -> "BoardPrefix[T]":
        """Returns a typed view of the entries below a prefix: ``board.prefix("runs", Run)``."""
        return BoardPrefix(self, prefix, schema)


class BoardPrefix(Generic[T]):
    """A view of the blackboard entries below one key prefix, whose values have the same type."""

    def __init__(self, board: Board, prefix: str, schema: type[T] | None) -> None:
        self._board = board
        self._prefix = prefix.rstrip("/") + "/"
        self._schema = schema

    def put(
        self,
        name: str,
        value: T,
        *,
        ttl: Duration | UnsetType | None = UNSET,
        keep_ttl: bool = False,
    ) -> Written:
        """Sets the value of the key that consists of this view's prefix and `name`.

        Raises:
            TypeError: The value does not match the view's type.
        """
        return self._board.write(
            Edits().put_as(self._prefix + name, value, self._schema, ttl=ttl, keep_ttl=keep_ttl)
        )

    def get(self, name: str) -> T | None:
        """Returns the value of the entry with this name, or None if it is absent.

        Raises:
            msgspec.ValidationError: The stored value does not match the view's type.
        """
        entry = self._board.entry(self._prefix + name)
        return None if entry is None else typed(entry, self._schema)

    def delete(self, name: str) -> Written:
        """Deletes the key that consists of this view's prefix and `name`."""
        return self._board.delete(self._prefix + name)

    def ls(self) -> Iterator[tuple[str, T]]:
        """Yields a ``(name, value)`` pair for each entry, in order of name."""
        for entry in self._board.ls(self._prefix):
            yield entry.key[len(self._prefix) :], typed(entry, self._schema)
