"""The public API for programs that submit tasks to a mesh.

## Interrupts, closing and forks

If a `call` is interrupted by Ctrl-C or a signal handler, it cancels its task, unless you gave it a
`key`. Tasks from `submit` keep running. The client remains usable, even inside that signal handler.
Closing the client waits up to 2 s for a peer to confirm such a cancel, and otherwise logs a warning
to the logger `mesh.client`. So does the end of a program that still holds an open `Client`. While
the client is in use, it repeats a cancel that is refused as `Busy`, and up to 20 times one that is
refused as `Unavailable`. Closing also warns of a cancel that ran out of repeats, or that could not
be sent because the task's id never arrived.

`close()` does not cancel a `call` that is still waiting. If a signal handler closes the client, the
task therefore keeps running and nothing is logged, even if the handler then raises or calls
`sys.exit()`. To cancel the task, only raise in the handler, and let the `with` block close the
client.

A child process may use the clients, handles and maps that its parent had open. It opens its own
connection.

## When the home peer dies

A client's home is the first live peer in the order of names. If the connection breaks, or the peer
is silent for three seconds, the client fails over to the next peer.

Every task has an idempotency key, which the client generates unless you give one. The client
submits its unfinished tasks again under the same keys, so their partitions recognise them and do
not run them again. The exception is an awaited call of a plain skill that was not replicated yet,
which may run twice. A task that its caller has abandoned is not submitted again. If no peer answers
for ten seconds, waiting calls raise `NoPeer`, and the client reconnects as soon as a peer answers.

If the home peer is too busy, another peer takes further tasks, with or without a `key`. If no peer
has room for a task before its `deadline` or `patience` is over, the task is `Refused` as `Busy`. A
peer that drains takes no new tasks: the client waits for the tasks that it already has there, and
submits new ones to the next peer.

## When a partition has no leader

What the client does depends on the request:

- a task with your `key`: It waits and retries until the `deadline` or `patience` is over, and then
  raises `Refused` as `Unavailable`. With neither, it waits until the partition is back.
- a new task without a `key`: It chooses another partition. If the home peer can reach no partition,
  it stores the task only on its own disk (`copies` is 1), and replicates it as soon as it can. From
  then on the client never submits it to another peer, but asks for its outcome by id.
- a task that the partition may already have: It waits and retries under the same key. If the time
  runs out, or the retry is refused, it raises `Refused` as `OutcomeUnknown`. The message names the
  key with which a retry is safe.
- a task that is already replicated, which includes a `call` that has run for 100 ms: The task and
  its caller wait until the partition is back, or until the `deadline`.
- `handle(id).result()`: It waits, for at most the `timeout`.
- `send`: It retries for about half a minute, and then raises `Refused` as `Unreachable`, with
  `outcome_unknown` set. If a retry is refused in between, as with `Busy`, the error has that kind
  instead. The message may still be delivered. If the same client sends the message again, it reuses
  the idempotency key, so the message arrives only once. A client remembers 256 such keys. To repeat
  the message from another client, pass the key that the error names.
- `answer`: It raises `Refused` as `Unreachable`, with `outcome_unknown` set. The answer may still
  count, and giving it again is safe.
- `task`, `why`, `cancel`, `export`, `steps`, `questions(id)`: The peer waits for a failover, and
  then refuses as `Unavailable`, never as `UnknownTask`. A `cancel` then has `outcome_unknown` set,
  and is safe to repeat.
"""

from typing import TYPE_CHECKING, Any

from mesh.client.client import Client
from mesh.client.generated.handles import Handle
from mesh.client.outcome import Outcome
from mesh.local.deciding import Decision, Vote
from mesh.local.errors import (
    BatchRefused,
    ConnectionLost,
    Forbidden,
    MeshError,
    NoPeer,
    RateLimited,
    Refused,
    TaskFailed,
    Unauthorized,
)
from mesh.local.requests.actor_pages import ActorPage
from mesh.local.requests.task_search import TaskPage
from mesh.local.requests.work import Work

if TYPE_CHECKING:
    from mesh.client.async_client import AsyncClient as AsyncClient
    from mesh.client.async_client import AsyncHandle as AsyncHandle


def __getattr__(name: str) -> Any:
    """Loads what is for coroutines, and an event loop's library with it, when first asked for."""
    if name not in ("AsyncClient", "AsyncHandle"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from mesh.client import async_client

    return getattr(async_client, name)


__all__ = [
    "ActorPage",
    "AsyncClient",
    "AsyncHandle",
    "BatchRefused",
    "Client",
    "ConnectionLost",
    "Decision",
    "Forbidden",
    "Handle",
    "MeshError",
    "NoPeer",
    "Outcome",
    "RateLimited",
    "Refused",
    "TaskFailed",
    "TaskPage",
    "Unauthorized",
    "Vote",
    "Work",
]
