"""The warnings of `mesh doctor` about too few slots, and too little processor time."""

import time
from collections.abc import Iterator, Sequence

from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import Seen
from mesh.local.errors import counted
from mesh.local.requests.partition_status import Row
from mesh.local.wording.peer_names import peer_names

QUEUED_S = 1.0
"""A younger queue is not reported."""
MEASURE_S = 0.5
IDLE_CORES = 0.25
"""A peer is idle if it uses less than this together with its worker processes."""


def starved(peers: Sequence[Seen]) -> Iterator[Finding]:
    """Report the local peers that shed new work."""
    for peer in peers:
        if peer.status.get("starved"):
            yield Finding(
                "overload", peer.name, "warning",
                "is short of processor time, and refuses most new tasks as Busy",
                "its timers and messages have been late for most of the last five seconds",
                "give it more processor time, raise its container's CPU limit, or send less work",
            )  # fmt: skip


def short_of_slots(peers: Sequence[Seen], backlog: list[Row]) -> Iterator[Finding]:
    """Report the skills whose tasks are queued while idle local peers have no free slot."""
    cores: dict[str, float] = {}
    for row in backlog:
        skill = row["skill"]
        full = {it.name: it.status.get("full_skills", {}).get(skill, 0) for it in peers}
        if not (row["queued"] and row["oldest_seconds"] >= QUEUED_S and any(full.values())):
            continue
        cores = cores or cores_used(peers)
        if idle := [name for name, used in cores.items() if full[name] and used < IDLE_CORES]:
            slots = counted(sum(full[name] for name in idle), "slot")
            yield Finding(
                "slots", skill, "warning",
                f"has {counted(row['queued'], 'queued task')}, the oldest for "
                f"{row['oldest_seconds']:.0f} s, and uses all of its {slots} at "
                f"{peer_names(idle)}, where the processor is mostly idle",
                "its handlers seem to wait, for example for a model, so more could run at once. "
                "The load of remote workers and GPUs is not measured",
                "if the handler and what it calls can take more at once, raise slots= in its "
                "decorator and run `mesh reload --all`, or raise `mesh worker --slots`",
            )  # fmt: skip


def cores_used(peers: Sequence[Seen]) -> dict[str, float]:
    """Measure how many cores each peer whose process can be seen uses, with its workers."""
    from mesh.runtime.process_table import of_tree, processes

    before, began = processes(), time.monotonic()
    time.sleep(MEASURE_S)
    after, elapsed_s = processes(), time.monotonic() - began
    return {
        peer.name: (of_tree(peer.pid, after).cpu_s - of_tree(peer.pid, before).cpu_s) / elapsed_s
        for peer in peers
        if peer.pid and peer.pid in after
    }
