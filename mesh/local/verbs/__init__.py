"""The table of requests: every `verb` of the local protocol's `ask` message, declared once.

Clients, workers, the peer's services and the tokens' checks derive from it what they need to know
about a request, and so does docs/reference/requests.md. docs/contribute/make-a-change.md says how
to add one.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

from mesh.local.verbs import access, cluster, data, decisions, operations, queues, tasks
from mesh.local.verbs.verb import Sender as Sender
from mesh.local.verbs.verb import Verb

SUBJECTS = {
    "Tasks and runs": tasks.VERBS,
    "Queues, topics and reactions": operations.VERBS,
    "Taking work": queues.VERBS,
    "The blackboard and blobs": data.VERBS,
    "Decisions": decisions.VERBS,
    "Tokens and trust": access.VERBS,
    "Peers, partitions and backups": cluster.VERBS,
}
VERBS = {verb.name: verb for declared in SUBJECTS.values() for verb in declared}


def verbs_where(test: Callable[[Verb], object]) -> frozenset[str]:
    """Return the names of the requests that pass a test."""
    return frozenset(name for name, verb in VERBS.items() if test(verb))


@cache
def verbs_of(sender: Sender) -> frozenset[str]:
    """Return the names of the requests that are open to a sender."""
    return verbs_where(lambda verb: sender in verb.senders)


def may_repeat(name: str, arguments: Any) -> bool:
    """Return whether a request may be sent again. One that this release does not know may not."""
    verb = VERBS.get(name)
    return verb is not None and verb.repeats.test(arguments if isinstance(arguments, dict) else {})


WRITING = verbs_where(lambda verb: verb.writes)
BOARD_READS = verbs_where(lambda verb: verb.board == "reads")
"""The requests that read the blackboard. Their names are also the labels of their steps."""
CHAIN_REPORTS = verbs_where(lambda verb: verb.reports_chain)
BOARD_WRITES = verbs_where(lambda verb: verb.board == "writes")
