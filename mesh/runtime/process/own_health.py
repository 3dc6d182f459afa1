"""Decides whether a peer is ready, from its own state alone.

Neither a quorum nor any other peer counts. Otherwise the loss of two hosts would make an
orchestrator take the healthy ones out of service too. Its own replicas do count, because a rollout
that stops the next peer before they are back can cost a partition its majority.
"""

import time

from mesh.core.peer import PeerCore
from mesh.runtime.membership.draining import Draining
from mesh.runtime.membership.membership import Membership
from mesh.runtime.workers.host import WorkerHost

LOADED_STATES = frozenset({"ready", "asleep"})


class OwnHealth:
    """The answer to the readiness probe."""

    def __init__(
        self, draining: Draining, membership: Membership, workers: WorkerHost, core: PeerCore
    ) -> None:
        """Take the parts of the peer, which are only read."""
        self._draining = draining
        self._membership = membership
        self._workers = workers
        self._core = core
        self._has_loaded = False

    def why_not_ready(self) -> str:
        """Return the reason, or "" if the peer is ready. Anybody may read it."""
        if self._draining.has_begun:
            return "it is stopping or has been drained"
        if self._membership.has_ended():
            return "its credential has expired: run `mesh renew`"
        # Only the first loading counts. A task that crashes its worker at every peer in turn must
        # not take them all out of service.
        if not self._has_loaded:
            states = {process.state for process in self._workers.processes}
            if "failed" in states:
                return "one of its agent files failed to load: `mesh doctor` says why"
            if not states <= LOADED_STATES:
                return "its agents are still loading"
            self._has_loaded = True
        if partitions := self._core.partitions.catching_up(time.monotonic_ns()):
            return (
                f"its replica of partition {partitions[0]} is catching up or waiting to be "
                "replaced: `mesh partitions` shows the progress"
            )
        return ""
