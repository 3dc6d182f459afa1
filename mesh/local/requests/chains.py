"""The reports about chains, and the requests that post, await and cancel one. This does no I/O."""

import logging
import re
from collections.abc import Mapping
from typing import Any, ClassVar, Literal

import msgspec
from msgspec import UNSET, UnsetType

from mesh.local.amounts import budget_of
from mesh.local.options import NUMBER_LIMIT, Options, milliseconds, typed
from mesh.local.parsing.durations import Duration, seconds_left
from mesh.local.requests.board_requests import BoardAsked, Edits

POST, WAIT, CANCEL = "chain.post", "chain.wait", "chain.cancel"
CHAIN_ID = "[0-9a-f]{32}"
KEY_LIMIT = 256
"""The most characters in the idempotency key of a post."""
CANCEL_S = 60.0
"""How long a cancel waits for the running tasks by default."""


class PendingWork(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a chain still waits for.

    Attributes:
        kind: ``task``; ``entry`` or ``event``, which has no task yet; ``post``, whose entries are
            being written; a ``partition`` that does not answer; or ``writes`` on their way.
        why: The reason, for people.
        name: The reaction, subscription or skill, or "".
        key: The entry or topic that it has to handle, or "".
        task: Its task, or "" if it has none yet.
    """

    kind: str
    why: str
    name: str = ""
    key: str = ""
    task: str = ""

    def __str__(self) -> str:
        """Describes the pending work in one line."""
        return _described(self.name, self.key, self.task, self.why)


class FailedWork(msgspec.Struct, frozen=True, kw_only=True):
    """A task of a chain that has failed or is incomplete, a lost write, or a missed entry.

    Attributes:
        kind: The kind of the error, such as ``BudgetExceeded``.
        why: What has happened if there is no task, or which parts a join has run without.
            `Client.task` has the error of a task.
        name: The reaction, subscription or skill, or "".
        key: The entry or topic that it had to handle, or "".
        task: The task to redrive, or "" if there is none.
    """

    kind: str
    why: str = ""
    name: str = ""
    key: str = ""
    task: str = ""

    def __str__(self) -> str:
        """Describes the failure in one line."""
        error = ": ".join(filter(None, (self.kind, self.why)))
        return _described(self.name, self.key, self.task, error)


class ChainReport(msgspec.Struct, frozen=True, kw_only=True):
    """What a chain has done so far, and what it still waits for.

    Attributes:
        chain: The chain's id.
        state: ``running`` until the chain is at rest. Then it is ``done``, ``failed`` if it has
            dead letters, or ``cancelled``.
        tasks: How many tasks the chain has had, without voters and their calls.
        spent: What they and the voters have spent, by the units of a budget.
        written: The keys that were posted, or that the chain's tasks have written.
        superseded: Those of the written keys that somebody else has replaced or deleted since.
            An addition to a counter, a log or a set replaces nothing, and of a map only the
            fields count that the chain has written.
        failed: The dead letters.
        pending: What keeps the chain from being at rest.
        is_cut: Whether any of these lists is incomplete, because it would be too long, because
            it leaves out a key that the caller's token may not see, or because this peer lacks
            some of the chain's writes and so cannot tell what is superseded.
        is_cancelling: Whether it has been cancelled, and some of its tasks have yet to end.
    """

    chain: str
    state: Literal["running", "done", "failed", "cancelled"]
    tasks: int = 0
    spent: dict[str, int | float] = {}
    written: list[str] = []
    superseded: list[str] = []
    failed: list[FailedWork] = []
    pending: list[PendingWork] = []
    is_cut: bool = False
    is_cancelling: bool = False
    # These are left out while they are empty, so a step that takes a report keeps its fingerprint.
    _missed: list[FailedWork] | UnsetType = msgspec.field(default=UNSET, name="missed")
    _children: list[FailedWork] | UnsetType = msgspec.field(default=UNSET, name="failed_children")
    _incomplete: list[FailedWork] | UnsetType = msgspec.field(default=UNSET, name="incomplete")
    _absent: list[str] | UnsetType = msgspec.field(default=UNSET, name="absent_electors")

    __mesh_added_fields__: ClassVar = ("_missed", "_children", "_incomplete", "_absent")

    @property
    def missed(self) -> list[FailedWork]:
        """The selected entries that were written back, or expired, before their reaction began."""
        return [] if self._missed is UNSET else self._missed

    @property
    def failed_children(self) -> list[FailedWork]:
        """The calls that have failed, even if their callers went on."""
        return [] if self._children is UNSET else self._children

    @property
    def incomplete(self) -> list[FailedWork]:
        """The reactions and deliveries that are done, but whose results are incomplete.

        `Client.task` and `mesh why` tell what each one lacks.
        """
        return [] if self._incomplete is UNSET else self._incomplete

    @property
    def absent_electors(self) -> list[str]:
        """The electors that are away. If the chain has voted, `spent` may lack their voters."""
        return [] if self._absent is UNSET else self._absent

    @property
    def is_at_rest(self) -> bool:
        """Whether nothing of the chain is running or due, so that the report is final."""
        return self.state != "running"

    @property
    def is_complete(self) -> bool:
        """Whether the chain is ``done``, and the entries in `written` are its whole result.

        A chain is also ``done`` if one of its entries was replaced, deleted or missed before it
        was handled, or if some of its work is `incomplete`.
        """
        flaws = self.superseded or self.missed or self.incomplete or self.is_cut
        return self.state == "done" and not flaws


def _described(name: str, key: str, task: str, text: str) -> str:
    subject = " ".join(filter(None, (name, key and f"for {key}", task and f"(task {task})")))
    return f"{subject}: {text}" if subject else text


def checked_id(chain: str) -> str:
    """Returns the id of a chain, or raises `ValueError` if the text cannot be one."""
    if not re.fullmatch(CHAIN_ID, chain := typed("chain", chain, str)):
        raise ValueError(
            f"{chain[:80]!r} is not the id of a chain: pass the 32 hexadecimal digits of `Chain.id`"
        )
    return chain


def post_asked(
    entries: Mapping[str, Any] | Edits,
    budget: Mapping[str, Any] | None,
    priority: int | None,
    key: str | None,
    max_tasks: int | None,
) -> BoardAsked:
    """Returns the request that opens a chain, whose answer is read as the chain's id.

    Raises:
        TypeError, ValueError: An argument is not valid.
    """
    if not isinstance(entries, Mapping | Edits):
        raise TypeError(
            f'post takes a dict from keys to values, such as {{"notes/1": text}}, and not a '
            f"{type(entries).__name__}"
        )
    edits = entries if isinstance(entries, Edits) else Edits()
    for name, value in () if isinstance(entries, Edits) else entries.items():
        edits.put(typed("key", name, str), value)
    if other := next((it["action"] for it in edits.edits if it["action"] != "put"), None):
        raise ValueError(f"a post takes only puts, and no `{other}`: make that with `write`")
    arguments: dict[str, Any] = {"edits": list(edits.edits)}
    if budget is not None:
        arguments["budget"], arguments["ask"] = budget_of(budget)
    if priority is not None:
        arguments["priority"] = _number("priority", priority, -NUMBER_LIMIT)
    if max_tasks is not None:
        arguments["max_tasks"] = _number("max_tasks", max_tasks, 1)
    if key is not None:
        if not 0 < len(key := typed("key", key, str)) <= KEY_LIMIT:
            raise ValueError(f"the key of a post must have 1 to {KEY_LIMIT} characters")
        arguments["key"] = key
    write = edits.asked(durable=False)
    return BoardAsked(POST, arguments, _posted, unstated=write.unstated, may_drop=write.may_drop)


def _posted(answer: Any) -> str:
    if warning := answer.get("warning"):
        logging.getLogger("mesh.client").warning("%s", warning)
    return str(answer["chain"])


def check_options(options: Options, asked: BoardAsked, *, is_client: bool) -> None:
    """Raises `TypeError` if a post would ignore an option that limits or names work."""
    # In a handler, a key names the step. With a principal, the budget is that principal's.
    names = ("budget",) * (not options.principal) + ("priority",) + ("key",) * is_client
    for name in names:
        if getattr(options, name) and name not in asked.arguments:
            raise TypeError(f"options({name}=) does not apply to a post: pass {name}= to post()")


def _number(name: str, given: int, least: int) -> int:
    if not least <= (number := typed(name, given, int)) <= NUMBER_LIMIT:
        raise ValueError(f"{name} must be from {least:,} to {NUMBER_LIMIT:,}, not {number}")
    return number


def wait_ms_of(timeout: Duration | None) -> int | None:
    """Converts a timeout to the milliseconds that are sent. None means no limit."""
    return None if timeout is None else milliseconds(seconds_left("timeout", timeout))


def wait_asked(chain: str, wait_ms: int | None) -> BoardAsked:
    """Returns the request for a report, once a chain is at rest or the time is up."""
    return BoardAsked(WAIT, {"chain": chain, "wait_ms": wait_ms}, report_of)


def report_of(answer: Any) -> ChainReport:
    """Returns the report in a peer's answer."""
    return msgspec.convert(answer, ChainReport)


def cancel_asked(chain: str, wait_ms: int | None) -> BoardAsked:
    """Returns the request that cancels a chain, and waits up to `wait_ms` for its report."""
    return BoardAsked(CANCEL, {"chain": chain, "wait_ms": wait_ms}, report_of)


UNDECIDED = "Undecided"
"""The kind of refusal for an erasure after which the runs that it leaves could not be found."""


def why_undecided(
    with_caused: bool | None, caused: list[str], unsearched: str | None, *, is_chain: bool = False
) -> str:
    """Returns why an erasure has to be told what to do with the runs that it has caused, or ""."""
    if with_caused is not None or not (caused or unsearched):
        return ""
    erase, keep = "--chain or chain=True", "--no-chain or chain=False"
    if is_chain:
        erase, keep = "--with-caused or with_caused=True", "--without-caused or with_caused=False"
    return (
        f"it {'has' if caused else 'may have'} caused other runs, which could not be found "
        f"afterwards: pass {erase} to erase them too, and {keep} to keep them"
    )


def erase_asked(chain: str, with_caused: bool | None, dry_run: bool) -> BoardAsked:
    """Returns the request that erases the runs of a chain."""
    arguments = {"chain": chain, "dry_run": typed("dry_run", dry_run, bool)}
    if with_caused is not None:
        arguments["with_caused"] = typed("with_caused", with_caused, bool)
    return BoardAsked("erase", arguments, dict)
