"""Exports the mesh's metrics to Prometheus. This needs the ``telemetry`` extra.

Counters start when the collector is created, or optionally at the beginning of the logs. New events
are read on each scrape and also once a second, so that no log rotation is missed.
"""

import contextlib
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from prometheus_client import CollectorRegistry, generate_latest, start_http_server
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from mesh.definitions.topic_format import is_stuck
from mesh.local.ipc.discovery import NoMesh, PeerEntry, read_mesh, running_pid
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.local.requests.partition_status import ask_partitions
from mesh.local.requests.statuses import Statuses
from mesh.runtime.process_table import of_tree, processes
from mesh.telemetry import health_metrics, reading
from mesh.telemetry.measures import BOUNDS_S, Gauge, Measures

GATHER_S = 1.0
ASK_S = 1.0
LEADERS_S = 6.0
"""A peer waits four seconds for a partition without a leader, and then answers without it."""
WORK = (
    ("slots", "mesh_slots", "Number of task attempts that the peer's agents can run at once."),
    ("running", "mesh_jobs_running", "Number of task attempts that are running at the peer."),
    ("waiting", "mesh_jobs_waiting", "Number of task attempts that wait for a slot at the peer."),
    (
        "queued",
        "mesh_tasks_queued",
        "Number of tasks that the peer leads and that wait in a queue, in memory or on disk.",
    ),
    (
        "open",
        "mesh_tasks_open",
        "Number of unfinished tasks that the peer leads, including its unreplicated tasks.",
    ),
)
SPACE = (
    ("used", "mesh_store_used_bytes", "Bytes of disk space that the peer's partitions use."),
    (
        "limit",
        "mesh_store_limit_bytes",
        "Bytes that the peer's partitions may use: its quota, or the room on its disk if less.",
    ),
    (
        "level",
        "mesh_store_space_level",
        "0 if the peer has enough disk space, 1 if it is short of space, and 2 if it is full.",
    ),
)
SPACE_LEVELS = ("ok", "short", "full")
PARTITIONS = (
    (
        "healthy",
        "mesh_partition_healthy",
        "1 if the partition has a leader and all the up-to-date replicas that it should, else 0.",
    ),
    (
        "copies",
        "mesh_partition_copies",
        "Number of the partition's replicas that respond and are up to date; 0 without a leader.",
    ),
    ("term", "mesh_partition_term", "The partition's Raft term, which grows with each election."),
)
TOPICS = (
    ("events", "mesh_topic_events", "Number of events that the topic keeps."),
    ("bytes", "mesh_topic_bytes", "Bytes of the events that the topic keeps."),
    ("published", "mesh_topic_published_total", "Number of events published to the topic."),
)
SUBSCRIPTIONS = (
    ("lag", "mesh_subscription_lag", "Number of events that the subscription has yet to handle."),
    ("in_flight", "mesh_subscription_in_flight", "Number of deliveries that have not ended."),
    ("done", "mesh_subscription_done_total", "Number of deliveries that succeeded."),
    ("failed", "mesh_subscription_failed_total", "Number of deliveries that did not succeed."),
    ("missed", "mesh_subscription_missed_total", "Number of events deleted before their delivery."),
    ("stalled", "mesh_subscription_stalled", "1 if it is stalled and not paused, else 0."),
)
REACTIONS = (
    ("pending", "mesh_reaction_pending", "Number of keys that the reaction has yet to handle."),
    ("in_flight", "mesh_reaction_in_flight", "Number of the reaction's runs that have not ended."),
    ("done", "mesh_reaction_done_total", "Number of the reaction's runs that succeeded."),
    ("failed", "mesh_reaction_failed", "Number of the reaction's runs that are dead letters."),
    ("failed_entries", "mesh_reaction_failed_entries", "Number of keys whose latest state failed."),
    ("stalled", "mesh_reaction_stalled", "1 if it is stalled and not paused, else 0."),
)
COUNTERS = (
    ("accepted", "mesh_tasks_accepted", "Number of tasks that the peer accepted as leader.", ""),
    (
        "settled",
        "mesh_tasks_settled",
        "Number of tasks that ended while the peer was their leader, by final state.",
        "state",
    ),
    (
        "ran",
        "mesh_attempts_ran",
        "Number of task attempts that ran at the peer and have ended, by skill.",
        "skill",
    ),
    (
        "failed",
        "mesh_attempts_failed",
        "Number of attempts that ended without a result, counted at the task's leader, by status.",
        "status",
    ),
    (
        "retried",
        "mesh_attempts_retried",
        "Number of failed attempts that were retried, counted at the task's leader.",
        "",
    ),
    ("lots", "mesh_lots_cleared", "Number of auctions for slots that the peer completed.", ""),
    (
        "lots_failed",
        "mesh_lots_failed",
        "Number of times that the peer sought slots by auction and obtained none.",
        "",
    ),
    (
        "limited_s",
        "mesh_rate_limited_seconds",
        "Total time that tasks waited for rate limits in seconds, counted at the task's leader.",
        "",
    ),
    (
        "warnings",
        "mesh_warnings",
        "Number of events that the peer logged at the level warning or above.",
        "",
    ),
)


class Spent:
    """The total CPU time of a peer's processes. It never decreases, even when a process exits."""

    def __init__(self) -> None:
        self.total_s = 0.0
        self._pid = 0
        self._before_s = 0.0

    def count(self, pid: int, cpu_s: float) -> None:
        """Updates the total from the CPU seconds that the peer's process tree has used so far."""
        if pid != self._pid:
            self._pid, self._before_s = pid, 0.0
        self.total_s += max(0.0, cpu_s - self._before_s)
        self._before_s = cpu_s


class MeshCollector(Collector):
    """A Prometheus collector for the metrics of the peers in a mesh folder.

    Args:
        folder: The mesh folder.
        from_past: Whether to also count the events that are already in the logs.
        only: The name of the one peer to report on, or "" for all peers of the folder.
    """

    def __init__(self, folder: Path, from_past: bool = False, only: str = "") -> None:
        self._only = only
        self._folder = folder
        self._lock = threading.Lock()
        self._asking = threading.Lock()
        self._gauge = Gauge()
        self._tokens = health_metrics.WorkerTokens()
        self._spent: dict[str, Spent] = {}
        self._following = reading.Following(folder, only_events=True)
        if from_past:
            for entry in reading.events(folder):
                self._gauge.take(entry)

    def gather(self) -> None:
        """Reads the events that peers have logged since the previous call, and updates counters."""
        with self._lock:
            for entry in self._following.read():
                self._gauge.take(entry)

    def close(self) -> None:
        """Closes the event files that the collector is following."""
        self._following.close()

    def collect(self) -> Iterable[Metric]:
        """Yields the current values of all metrics. Prometheus calls this on each scrape."""
        self.gather()
        try:
            peers = [
                each for each in read_mesh(self._folder).peers if self._only in ("", each.name)
            ]
        except NoMesh:
            peers = []
        with self._lock:
            measured = {entry.name: self._gauge.of(entry.name) for entry in peers}
            yield from _counters(measured)
            yield _latencies(measured)
            yield from _targets(measured)
        with self._asking:
            yield from _states(self._folder, peers, self._spent, self._tokens)


def _counters(measured: dict[str, Measures]) -> Iterator[Metric]:
    for key, name, text, label in COUNTERS:
        family = CounterMetricFamily(name, text, labels=["peer", label] if label else ["peer"])
        for peer, measures in measured.items():
            value = getattr(measures, key)
            if label:
                for which, count in value.items():
                    family.add_metric([peer, which], count)
            else:
                family.add_metric([peer], value)
        yield family


def _latencies(measured: dict[str, Measures]) -> Metric:
    family = HistogramMetricFamily(
        "mesh_task_seconds",
        "Time from a task's acceptance until its outcome is stored, in seconds.",
        labels=["peer"],
    )
    for peer, measures in measured.items():
        total = 0
        buckets: list[tuple[str, float]] = []
        for bound, count in zip((*BOUNDS_S, float("inf")), measures.classes, strict=True):
            total += count
            buckets.append(("+Inf" if bound == float("inf") else str(float(bound)), total))
        family.add_metric([peer], buckets, measures.seconds)
    return family


def _targets(measured: dict[str, Measures]) -> Iterator[Metric]:
    labels = ["peer", "skill"]
    target = GaugeMetricFamily(
        "mesh_target_seconds", "The skill's latency target in seconds.", labels=labels
    )
    ended = CounterMetricFamily(
        "mesh_target_tasks", "Number of tasks with a latency target that have ended.", labels=labels
    )
    missed = CounterMetricFamily(
        "mesh_target_missed",
        "Number of tasks that took longer than their latency target.",
        labels=labels,
    )
    for peer, measures in measured.items():
        for skill, tally in measures.tallies.items():
            target.add_metric([peer, skill], tally.target_ms / 1000)
            ended.add_metric([peer, skill], tally.ended)
            missed.add_metric([peer, skill], tally.missed)
    yield from (target, ended, missed)


def _states(
    folder: Path,
    peers: list[PeerEntry],
    spent: dict[str, Spent],
    tokens: health_metrics.WorkerTokens,
) -> Iterator[Metric]:
    up = GaugeMetricFamily(
        "mesh_peer_up", "1 if the peer answers on its local socket, else 0.", labels=["peer"]
    )
    members = GaugeMetricFamily(
        "mesh_members",
        "Number of other members that the peer knows, by their gossip state.",
        labels=["peer", "state"],
    )
    memory = GaugeMetricFamily(
        "mesh_memory_bytes",
        "Resident memory of the peer and its worker processes in bytes.",
        labels=["peer"],
    )
    cpu = CounterMetricFamily(
        "mesh_cpu_seconds",
        "Total CPU time of the peer and its worker processes in seconds.",
        labels=["peer"],
    )
    work = {key: GaugeMetricFamily(name, text, labels=["peer"]) for key, name, text in WORK}
    space = {key: GaugeMetricFamily(name, text, labels=["peer"]) for key, name, text in SPACE}
    seen, statuses = processes(), Statuses(ASK_S)
    members_here: list[PeerEntry] = []
    health: list[tuple[str, health_metrics.Sample]] = []
    for entry in peers:
        place = (folder / entry.pid_file).parent
        pid = running_pid(place)
        status: dict[str, Any] = {}
        with contextlib.suppress(NoAnswer, QuestionRefused):
            status = statuses.ask(Path(entry.socket)) if pid is not None else {}
        ready, trust = (_answer(entry, verb) if status else {} for verb in ("ready", "trust"))
        own = *health_metrics.of_peer(status, ready, trust), *health_metrics.of_disk(place)
        health += [(entry.name, sample) for sample in own]
        health.append((entry.name, health_metrics.of_backups(folder)))
        up.add_metric([entry.name], bool(status))
        if status and status["state"] != "left":
            members_here.append(entry)
        if pid:
            usage = of_tree(pid, seen)
            memory.add_metric([entry.name], usage.memory)
            spent.setdefault(entry.name, Spent()).count(pid, usage.cpu_s)
        if entry.name in spent:
            cpu.add_metric([entry.name], spent[entry.name].total_s)
        states: dict[str, int] = {}
        for member in status.get("members", ()):
            states[member["state"]] = states.get(member["state"], 0) + 1
        for state, count in states.items():
            members.add_metric([entry.name, state], count)
        for key, value in status.get("work", {}).items():
            if key in work:
                work[key].add_metric([entry.name], value)
        if use := status.get("space"):
            values = use | {"level": SPACE_LEVELS.index(use["level"])}
            for key, family in space.items():
                family.add_metric([entry.name], values[key])
    yield from (up, members, memory, cpu, *work.values(), *space.values())
    if members_here:
        asked = members_here[0]
        # In an outage each request waits. One after another, they would outlast the scrape.
        with ThreadPoolExecutor() as pool:
            topics = pool.submit(_answer, asked, "topics", LEADERS_S)
            reactions = pool.submit(_answer, asked, "reactions", LEADERS_S)
            backlog = pool.submit(_answer, asked, "backlog", LEADERS_S)
            page = pool.submit(_answer, asked, "token-list", LEADERS_S, **tokens.request())
            rows = ask_partitions([Path(asked.socket)]) or []
        yield from _partitions(asked.name, rows)
        subscriptions, told = topics.result().get("topics", []), reactions.result()
        yield from _of_rows(asked, subscriptions, TOPICS, "topic")
        yield from _of_rows(asked, subscriptions, SUBSCRIPTIONS, "topic", "subscription")
        # A sum over only some partitions would look like the reset of a counter.
        complete = [] if told.get("unavailable") else told.get("reactions", [])
        yield from _of_rows(asked, complete, REACTIONS, "reaction")
        shared = *health_metrics.of_partitions(rows), *health_metrics.of_backlog(backlog.result())
        health += [(asked.name, sample) for sample in (*shared, *tokens.take(page.result()))]
    yield from health_metrics.families(health)


def _of_rows(
    asked: PeerEntry,
    rows: list[dict[str, Any]],
    metrics: tuple[tuple[str, str, str], ...],
    *labels: str,
) -> Iterator[Metric]:
    """These cover the whole mesh. The label ``peer`` is the peer that was asked."""
    series = {tuple(row[label] for label in labels): row for row in rows if row[labels[-1]]}
    for key, name, text in metrics:
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        family = kind(name, text, labels=["peer", *labels])
        for values, row in series.items():
            value = int(is_stuck(row[key])) if key == "stalled" else row[key]
            family.add_metric([asked.name, *values], value)
        yield family


def _partitions(asked: str, rows: list[dict[str, Any]]) -> Iterator[Metric]:
    """The label ``peer`` is the replica's peer, or for a whole partition the one that was asked."""
    labels = ["peer", "partition"]
    plain = {key: GaugeMetricFamily(name, text, labels=labels) for key, name, text in PARTITIONS}
    leader = GaugeMetricFamily(
        "mesh_replica_leader", "1 if the peer's replica leads the partition, else 0.", labels=labels
    )
    lag = GaugeMetricFamily(
        "mesh_replica_lag_entries",
        "Number of committed log entries that the peer's replica has not yet acknowledged.",
        labels=labels,
    )
    for row in rows:
        partition = str(row["partition"])
        for key, family in plain.items():
            family.add_metric([asked, partition], int(row[key]))
        for name in row["replicas"]:
            leader.add_metric([name, partition], int(name == row["leader"]))
        for name, entries in row["lag"].items():
            lag.add_metric([name, partition], entries)
    yield from (*plain.values(), leader, lag)


def _answer(
    entry: PeerEntry, verb: str, timeout_s: float = ASK_S, **arguments: Any
) -> dict[str, Any]:
    try:
        answer: dict[str, Any] = ask(Path(entry.socket), verb, arguments, timeout_s)
    except (NoAnswer, QuestionRefused):
        return {}
    return answer


def text(collector: MeshCollector) -> str:
    """Returns the current values of a collector's metrics in the Prometheus text format."""
    served = CollectorRegistry()
    served.register(collector)
    return generate_latest(served).decode()


class Server:
    """An HTTP server that serves a collector's metrics at every path, from a background thread.

    Raises:
        OSError: The port is in use, or this process may not bind it.
    """

    def __init__(self, collector: MeshCollector, host: str, port: int) -> None:
        served = CollectorRegistry()
        served.register(collector)
        self._server, self._thread = start_http_server(port, host, served)

    @property
    def port(self) -> int:
        """The TCP port on which the metrics server listens."""
        return int(self._server.server_port)

    def close(self) -> None:
        """Stops the metrics server, and waits for its thread to end."""
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
