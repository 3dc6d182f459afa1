"""Aggregates a stream of events into counters and latencies for each peer."""

from bisect import bisect_left
from collections import deque

import msgspec

from mesh.telemetry import targets
from mesh.telemetry.reading import LoggedEvent
from mesh.telemetry.stories import MICROS, Stories, TaskStory

OPEN_LIMIT = 50_000
"""The maximum number of unfinished tasks that are tracked in order to measure their latency."""
LATENCIES_LIMIT = 10_000
"""The maximum number of recent latencies that are kept for each peer."""
BOUNDS_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300)
"""The upper bounds of the latency histogram's buckets, in seconds. One more takes the rest."""


class Measures(msgspec.Struct):
    """The counters and latencies of one peer, since measuring began.

    Attributes:
        accepted: The number of tasks that the peer accepted.
        settled: The number of its tasks that have ended, by final state.
        ran: The number of attempts that ran and ended at the peer, by skill.
        retried: The number of failed attempts that were retried.
        failed: The number of failed attempts of its tasks, by status.
        lots: The number of auctions that the peer completed.
        lots_failed: The number of its auctions that no peer won.
        warnings: The number of events at the level ``warning`` or above.
        limited_s: The total seconds that its tasks waited for rate limits.
        tallies: How each skill did against its latency target, by ``name@version``.
        classes: The number of tasks in each latency bucket; see `BOUNDS_S`.
        seconds: The sum of all task latencies, in seconds.
        latencies: For recent tasks, when each ended and how many seconds it took.
    """

    accepted: int = 0
    settled: dict[str, int] = {}
    ran: dict[str, int] = {}
    retried: int = 0
    failed: dict[str, int] = {}
    lots: int = 0
    lots_failed: int = 0
    warnings: int = 0
    limited_s: float = 0.0
    tallies: dict[str, targets.Tally] = {}
    classes: list[int] = msgspec.field(default_factory=lambda: [0] * (len(BOUNDS_S) + 1))
    seconds: float = 0.0
    latencies: deque[tuple[float, float]] = msgspec.field(
        default_factory=lambda: deque(maxlen=LATENCIES_LIMIT)
    )

    @property
    def ended(self) -> int:
        """The number of the peer's tasks that have ended, in any final state."""
        return sum(self.settled.values())

    def median_s(self, since: float) -> float | None:
        """Returns the median latency in seconds of the tasks that ended since a time, or None."""
        taken = sorted(seconds for when, seconds in self.latencies if when >= since)
        return taken[len(taken) // 2] if taken else None


class Gauge:
    """Keeps the counters and latencies (`Measures`) of each peer whose events it is given."""

    def __init__(self) -> None:
        self.peers: dict[str, Measures] = {}
        self._stories = Stories(limit=OPEN_LIMIT)

    def of(self, peer: str) -> Measures:
        """Returns the counters of a peer. They are all zero if none of its events was seen."""
        if peer not in self.peers:
            self.peers[peer] = Measures()
        return self.peers[peer]

    def take(self, entry: LoggedEvent) -> list[TaskStory]:
        """Counts an event, and returns the timelines of the known tasks that ended with it."""
        self._stories.take(entry)
        measures = self.of(entry.writer)
        measures.warnings += entry.level in ("warning", "error", "critical")
        event = entry.event
        ended: list[TaskStory] = []
        try:
            match event["event"]:
                case "tasks.accepted":
                    measures.accepted += int(event["count"])
                case "tasks.attempts-ran":
                    _add(measures.ran, str(event["skill"]), int(event["count"]))
                case "tasks.attempts-failed":
                    for row in event["attempts"]:
                        _add(measures.failed, str(row["status"]), 1)
                        measures.retried += bool(row["retried"])
                case targets.TIMED:
                    targets.count(measures.tallies, entry)
                case "tasks.limited":
                    measures.limited_s += event["waited_ms"] / 1000
                case "auction.lot-cleared":
                    measures.lots += 1
                case "auction.lot-failed":
                    measures.lots_failed += 1
                case "tasks.settled":
                    for state, count in event["states"].items():
                        _add(measures.settled, str(state), int(count))
                    ended = self._ended([str(row["task"]) for row in event["tasks"]], measures)
        except (KeyError, TypeError, ValueError, AttributeError):
            # A line of another release: what it would have counted is not counted.
            return ended
        return ended

    @property
    def stories(self) -> Stories:
        """The timelines of the unfinished tasks and of the auctions that were seen so far."""
        return self._stories

    def _ended(self, tasks: list[str], measures: Measures) -> list[TaskStory]:
        found = []
        for task in tasks:
            story = self._stories.tasks.pop(task, None)
            if story is not None and story.settled_us:
                took = max(0, story.settled_us - story.accepted_us) / MICROS
                measures.latencies.append((story.settled_us / MICROS, took))
                measures.classes[bisect_left(BOUNDS_S, took)] += 1
                measures.seconds += took
                found.append(story)
        return found


def _add(counts: dict[str, int], key: str, count: int) -> None:
    counts[key] = counts.get(key, 0) + count
