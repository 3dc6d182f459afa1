"""Treats the calls that a voter's command makes with `mesh` like those of `ctx.call`.

The command's client connects to its elector, and names the voter's attempt in its `Hello`. Every
result that it is then told adds to that attempt's sources.

A call that the client awaits becomes a task of the ballot, like the voter's own. So it stays in the
local store and at the own agents, and collects sources. It has no parent, owner or payer, as it had
none before. Any other task is left as it is, and so its result comes from unknown parties.
"""

from hashlib import blake2b

from msgspec.structs import replace

from mesh.core.peer import PeerCore
from mesh.definitions.limits import DRAWN_MARK, VOTER_PRINCIPAL
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.connection import Link, LocalConnection
from protocols.sources import UNKNOWN, Sources, merged, of_peers
from protocols.tasks.commands import JobsGiven, SubmitTasks, TaskSpec
from protocols.tasks.events import Settled
from protocols.tasks.ids import drawn_hint
from protocols.tasks.worker.jobs import HeldJob


def attempt_behind(link: Link) -> tuple[str, int] | None:
    """Return the voter's task and attempt if this connection is from a command that it runs."""
    return link.voter if isinstance(link, LocalConnection) else None


def rely_on(held: HeldJob, sources: Sources, driver: CommandSink) -> None:
    """Record that a running attempt's result relies on these peers or workers' tokens.

    This is done only if a voter awaits the attempt, to tell whether votes are independent.
    """
    for source in sources if held.sources else ():
        if source not in held.sources:
            driver.submit(JobsGiven(((held.leader, *held.key),), source))


class VoterCommands:
    """Keeps the calls of voters' commands at this peer, and records whom their results rely on."""

    def __init__(self, core: PeerCore, driver: CommandSink) -> None:
        self._tasks = core.tasks
        self._driver = driver

    def kept(self, link: Link, command: SubmitTasks) -> SubmitTasks:
        """Return the submission, changed to stay at this elector if a voter's command awaits it.

        It is unchanged if any of its tasks has a caller's key, a principal, a parent or a set peer.
        """
        attempt = attempt_behind(link)
        if attempt is None or not command.is_awaited or not all(map(_may_stay, command.tasks)):
            return command
        if (voter := self._tasks.voter_above(attempt[0])) is None:
            return command
        ballot, hint = voter.key.split("/")[1], self._tasks.local_hint()

        def key_of(spec: TaskSpec) -> str:
            name = blake2b(spec.key.encode(), digest_size=16).hexdigest()
            return f"{VOTER_PRINCIPAL}/{ballot}/call-{name}{DRAWN_MARK}{hint}"

        tasks = [replace(it, key=key_of(it), principal=VOTER_PRINCIPAL) for it in command.tasks]
        return replace(
            command, tasks=tuple(tasks), is_local=True, voting_ms=voter.voting_ms,
            is_independent=voter.is_independent,
        )  # fmt: skip

    def told(self, link: Link, end: Settled, *, is_from_here: bool) -> None:
        """Record that a voter relies on whoever produced a result that its command is to get."""
        # As its leader, this peer has named the replicas already if the task was in a partition.
        replicas = () if is_from_here else of_peers(*self._tasks.replicas_for(end.task))
        self.rely(link, merged(end.sources or (UNKNOWN,), replicas))

    def rely(self, link: Link, sources: Sources) -> None:
        """Record that a voter relies on `sources`, if `link` is from a command that it runs."""
        attempt = attempt_behind(link)
        if attempt is not None and (held := self._tasks.held_job(*attempt)) is not None:
            rely_on(held, sources, self._driver)


def _may_stay(spec: TaskSpec) -> bool:
    """Return whether a task has neither a caller's key, which others may share, nor an owner."""
    return bool(drawn_hint(spec.key)) and not (spec.principal or spec.parent or spec.to)
