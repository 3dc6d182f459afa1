"""An audit from plan to votes: on the mesh, or in one process with the same functions."""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from pathlib import Path

import msgspec

from mesh.demo import merging, planning
from mesh.demo.analysers import ANALYSERS
from mesh.demo.chaos import Chaos, Kill
from mesh.demo.crew import Stream, gather, run_one
from mesh.demo.deciding import Settled
from mesh.demo.face import DemoMesh, Outcome
from mesh.demo.findings import Finding, Judgement, Note, Scan, digest, order
from mesh.demo.narration import AUCTION, GOSSIP, TASKS, Narrator, about, counted
from mesh.demo.review import REVIEWERS
from mesh.demo.shortlist import Shortlist, batches
from mesh.demo.watching import Watcher


class Audit(msgspec.Struct, kw_only=True):
    """What came of an audit. `findings` are merged and sorted."""

    found: int
    files: int
    tasks: int
    findings: list[Finding]
    judgements: list[Judgement]
    notes: list[Note]
    duplicates: int
    seconds: float
    lost: int = 0
    failed: int = 0
    kills: list[Kill] = []
    rerun: list[str] = []
    settled: list[Settled] = []
    root_public: bytes = b""

    @property
    def digest(self) -> str:
        """The sha256 of the sorted findings."""
        return digest(self.findings)


def audit_alone(
    root: Path, limit: int, top: int, progress: Callable[[int, int, float], None]
) -> Audit:
    """The audit in this one process, one task after the other."""
    begin = time.perf_counter()
    plan = planning.plan(root, limit)
    scans: list[Scan] = []
    work_us = sum(unit.weight_us for unit in plan.units)
    worked_us = 0
    for unit in plan.units:
        scans.append(ANALYSERS[unit.analyser](root, unit.path))
        worked_us += unit.weight_us
        progress(len(scans), len(plan.units), worked_us / work_us)
    merged = [merging.merge(batch, top) for batch in batches(scans)]
    candidates = [finding for each in merged for finding in each.candidates]
    highest = merging.highest(candidates, top)
    verdicts = [review(root, finding) for review in REVIEWERS.values() for finding in highest]
    return Audit(
        found=plan.found,
        files=len(plan.files),
        tasks=len(plan.units),
        findings=[finding for each in merged for finding in each.findings],
        judgements=merging.judge(highest, verdicts),
        notes=_notes(scans),
        duplicates=sum(each.duplicates for each in merged),
        seconds=time.perf_counter() - begin,
    )


def audit_on_mesh(
    root: Path, limit: int, top: int, mesh: DemoMesh, narrator: Narrator, chaos: bool
) -> Audit:
    """The audit by the agents on a mesh, with a peer killed half-way where `chaos` is set.

    The swarm reviews the highest findings so far while the scan runs.

    Raises:
        TaskWentWrong: a plan, merge, review or vote failed. A scan that fails is a note.
    """
    begin = time.perf_counter()
    _introduce(mesh, narrator)
    plan = run_one(mesh, planning.Plan, "plan_audit", root=str(root), limit=limit)
    narrator.say(about(TASKS, f"planned {len(plan.units)} tasks over {len(plan.files)} files"))
    shortlist = Shortlist(mesh, str(root), top, narrator)
    scans: list[Scan] = []
    failed = 0
    with closing(Chaos(mesh, narrator, chaos)) as trouble, closing(mesh.connect()) as client:
        watcher = Watcher(client, shortlist.audit, narrator)
        for scan, has_failed, share in _scan(root, plan, mesh, narrator, trouble):
            scans.append(scan)
            failed += has_failed
            shortlist.add(scan, share)
            watcher.glance(shortlist.opened)
        rulings = watcher.wait(shortlist.close())
        seconds = time.perf_counter() - begin
    merged = shortlist.merged
    return Audit(
        found=plan.found,
        files=len(plan.files),
        tasks=len(plan.units),
        findings=sorted((finding for each in merged for finding in each.findings), key=order),
        judgements=[ruling.judgement for ruling in rulings],
        notes=_notes(scans),
        duplicates=sum(each.duplicates for each in merged),
        seconds=seconds,
        lost=len(plan.units) - len(scans),
        failed=failed,
        kills=trouble.kills,
        rerun=trouble.rerun,
        settled=[ruling.settled for ruling in rulings if ruling.settled is not None],
        root_public=mesh.root_public(),
    )


def _introduce(mesh: DemoMesh, narrator: Narrator) -> None:
    """Tells what one peer has learnt about the others."""
    with closing(mesh.connect()) as client:
        alive = [row for row in client.peers() if row["state"] == "alive"]
    skills = {skill for row in alive for skill in row["skills"]}
    text = f"{len(alive)} peers have found each other, and know who offers which of their"
    narrator.say(about(GOSSIP, f"{text} {len(skills)} skills"))


def _scan(
    root: Path, plan: planning.Plan, mesh: DemoMesh, narrator: Narrator, trouble: Chaos
) -> Iterator[tuple[Scan, bool, float]]:
    """Runs every unit. Yields its scan, whether it failed, and the share of the work now done."""
    units = {name: [unit for unit in plan.units if unit.analyser == name] for name in ANALYSERS}
    streams = [
        Stream(name, f"scan_{name}", [{"root": str(root), "path": unit.path} for unit in some])
        for name, some in units.items()
        if some
    ]
    won = Counter[str]()
    failed = worked_us = 0
    work_us = sum(unit.weight_us for unit in plan.units)
    for done, arrival in enumerate(gather(mesh, streams), 1):
        unit = units[arrival.stream][arrival.place]
        what = f"{unit.analyser} of {unit.path}"
        has_failed = arrival.outcome.state != "done"
        if has_failed:
            scan = _failed(unit, arrival.outcome)
            if not failed:
                narrator.say(about(TASKS, f"failed: {what}: {scan.notes[0].text}"))
            failed += 1
        else:
            scan = msgspec.convert(arrival.outcome.value, Scan)
            won[arrival.outcome.producer or "an unknown peer"] += 1
        worked_us += unit.weight_us
        share = worked_us / work_us
        narrator.progress(done, len(plan.units), share)
        trouble.see(arrival, what, done, share)
        yield scan, has_failed, share
    for word, count in (("re-run", len(trouble.rerun)), ("failed", failed)):
        if count > 1:
            narrator.say(about(TASKS, f"{word}: {count} tasks in all; see the report"))
    narrator.say(about(AUCTION, f"scans won: {counted(won) or 'none'}"))


def _failed(unit: planning.Unit, outcome: Outcome) -> Scan:
    text = str(outcome.error or outcome.state).partition("\n")[0]
    note = Note(path=unit.path, analyser=unit.analyser, text=text)
    return Scan(path=unit.path, analyser=unit.analyser, notes=[note])


def _notes(scans: Iterable[Scan]) -> list[Note]:
    notes = [note for scan in scans for note in scan.notes]
    return sorted(notes, key=lambda note: (note.path, note.analyser, note.text))
