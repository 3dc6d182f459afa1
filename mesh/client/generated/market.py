# Made of mesh/client/calls/async_market.py by `make unasync`: change that one.
"""The client's methods that score results and read the agents' records, for synchronous code."""

from typing import TYPE_CHECKING, Any

from mesh.client.generated.requests import Requests
from mesh.local.errors import Refused
from mesh.local.options import Options, typed

if TYPE_CHECKING:
    from mesh.client.generated.handles import Handle


class MarketCalls(Requests):
    """The methods of `Client` that tell the market how its agents have done."""

    _options: Options

    def feedback(
        self,
        task: "str | Handle[Any] | None" = None,
        *,
        score: float,
        entry: str | None = None,
    ) -> dict[str, Any]:
        """Scores a result, so that agents who are right more often win more tasks.

        Each source counts once for a task, and a further call corrects its score. The source is
        the token's person and principal, or else the system user and the option ``principal``.

        Args:
            task: The id or the handle of the task whose result is scored.
            score: From 0 for a wrong result to 1 for a right one.
            entry: Instead of `task`, the key of an entry. The task that wrote it last is scored.

        Returns:
            The ``task``, its ``skill``, the ``score`` and this source's ``previous`` one, and the
            ``agent`` and ``category`` whose record counts it. For a result that the cache or a
            workflow has passed on, the task is the one that computed it. The agent is None if
            it has made no bid and has no rival. The score is then only stored.

        Raises:
            Refused: ``UnknownTask``, ``UnknownEntry``, or ``NoResult`` if the task has failed or
                not begun. ``Unattributed`` if the score is stored, but the mesh cannot tell which
                agent has earned it. After ``Unavailable`` or ``OutcomeUnknown``, trying again is
                safe.
        """
        from mesh.local.requests.feedback import author_of, checked_feedback

        arguments = checked_feedback(task, entry, score)
        if entry is not None:
            asked = author_of(entry)
            arguments |= self._send(asked.verb, asked.arguments)
        if self._options.principal:
            arguments["principal"] = self._options.principal
        return dict(self._send("feedback", arguments))

    def records(self, skill: str = "") -> list[dict[str, Any]]:
        """Lists what the market knows of the agents that bid, for one skill or for all.

        What other peers have seen can take a second to arrive. A token needs the right to all runs.

        Returns:
            A dict for each ``skill``, ``version``, ``agent`` and ``category``. It has the totals
            ``wins``, ``successes``, ``failures``, ``refusals``, ``scores``, ``quoted_usd`` and
            ``spent_usd``, the mean ``feedback``, the recent duration in ``seconds``, and what bids
            are multiplied by now: the ``correction`` for failures, and the ``cost_ratio``.
        """
        return list(self._send("records", {"skill": typed("skill", skill, str)}))

    def agents(self, skill: str = "") -> list[dict[str, Any]]:
        """Lists the agents with their hosts and their records, for one skill or for all.

        A token needs the right to all runs.

        Returns:
            A dict for each ``agent``, ``skill`` and ``version``. ``hosts`` names its peers, and
            ``sick`` those at which it cannot work. It has its ``labels``, its `records` as
            ``records``, the sums of their totals, the share of ``success``, and the mean
            ``feedback``. The last two are None while nothing is known. ``failed_quotes`` is None,
            or has the ``count`` of recent ones, and the latest ``time``, ``task`` and ``error``.
            ``troubles`` has a dict for each ``peer`` at which its ``state`` is ``paused`` by a
            usage limit, ``avoided``, or ``failing`` like its rivals. ``until`` is the Unix time at
            which it gets a task again, or None if it does now.
        """
        return list(self._send("agents", {"skill": typed("skill", skill, str)}))

    def author(self, entry: str) -> dict[str, Any]:
        """Says who last wrote a blackboard entry.

        Returns:
            The ``task`` and its ``attempt``, with that attempt's ``agent``, ``skill`` and ``peer``.
            These three are None if the task is no longer kept, or the token may not see it.

        Raises:
            Refused: ``UnknownEntry`` if there is no such entry, or no task has written it.
        """
        from mesh.local.requests.feedback import author_of

        asked = author_of(entry)
        told, story = dict(self._send(asked.verb, asked.arguments)), {}
        try:
            story = self._send("why", {"task": told["task"]})
        except Refused as refused:
            if refused.kind not in ("UnknownTask", "Forbidden"):
                raise
        attempts = [it for it in story.get("history", ()) if it["attempt"] == told["attempt"]]
        ran = attempts[-1] if attempts else {}
        return told | {
            "agent": ran.get("agent"),
            "skill": story.get("skill"),
            "peer": ran.get("peer"),
        }
