"""Hands the highest findings to the swarm while the scan is still running.

The final ranking is known only when the scan ends. So in each round the merger ranks the files that
are finished, and posts a share of the list that matches the share of the work that is done. Most of
those findings stay on the list. The last round posts the rest of it.

A review depends only on its finding, and the ranking does not depend on how files are batched. So
the report does not depend on the order in which the scans ended.
"""

import math
import secrets
from collections import defaultdict
from collections.abc import Iterable

import msgspec
from msgspec import to_builtins

from mesh.demo import merging
from mesh.demo.analysers import ANALYSERS
from mesh.demo.cases import FINDINGS, Case
from mesh.demo.crew import Stream, gather_all, run_one
from mesh.demo.face import DemoMesh
from mesh.demo.findings import Finding, Scan
from mesh.demo.narration import BLACKBOARD, Narrator, about

BATCH = 1_000
"""Findings in one batch for the merger, a few hundred kilobytes."""
ROUND_SHARE = 0.1
"""The share of the work between two rounds."""
MESSAGE_LIMIT = 1_000
"""Characters of a posted message. A tool may quote a literal that is too long for an entry."""


class Shortlist:
    """The highest findings of an audit so far, and the cases that were opened for them.

    Attributes:
        audit: Tells this audit's entries from those of an earlier one.
        merged: The batches that have been merged.
    """

    def __init__(self, mesh: DemoMesh, root: str, top: int, narrator: Narrator) -> None:
        self.audit = secrets.token_hex(8)
        self.merged: list[merging.Merged] = []
        self._mesh, self._root, self._top, self._narrator = mesh, root, top, narrator
        self._unmerged: defaultdict[str, list[Scan]] = defaultdict(list)
        self._numbers: dict[str, int] = {}
        self._next_share = 0.0

    @property
    def opened(self) -> int:
        """The number of cases so far."""
        return len(self._numbers)

    def add(self, scan: Scan, share: float) -> None:
        """Takes a scan, with the share of the work that is now done, and holds a round if due."""
        self._unmerged[scan.path].append(scan)
        if not self._next_share <= share < 1:
            return
        whole = [path for path, scans in self._unmerged.items() if len(scans) == len(ANALYSERS)]
        if not self._merge(whole):
            return
        is_first = not self.opened
        self._next_share = share + ROUND_SHARE
        self._post(math.ceil(self._top * share))
        if is_first and self.opened:
            self._say(f"while the scan runs, the highest findings so far go under {FINDINGS}")
            self._say("agents react to those entries, and nobody directs them")

    def close(self) -> list[int]:
        """Holds the last round, and returns the cases of the final list, the highest first."""
        self._merge(list(self._unmerged))
        early = self.opened
        numbers = self._post(self._top)
        if numbers:
            known = sum(number <= early for number in numbers)
            text = f"the scan is over, and {known} of its {len(numbers)} highest findings"
            self._say(f"{text} were already under {FINDINGS}")
        return numbers

    def _merge(self, paths: list[str]) -> bool:
        """Has these files merged, and returns whether they have any findings."""
        scans = [scan for path in paths for scan in self._unmerged.pop(path)]
        inputs = [{"findings": to_builtins(batch), "top": self._top} for batch in batches(scans)]
        if inputs:
            ended = gather_all(self._mesh, [Stream("merger", "merge_findings", inputs)])["merger"]
            self.merged += [msgspec.convert(each.value, merging.Merged) for each in ended]
        return bool(inputs)

    def _post(self, top: int) -> list[int]:
        """Opens a case for each of the highest findings that has none, and returns all numbers."""
        candidates = to_builtins([each for batch in self.merged for each in batch.candidates])
        highest = run_one(
            self._mesh, list[Finding], "rank_findings", candidates=candidates, top=top
        )
        cases = [
            self._open(finding, is_highest=finding is highest[0])
            for finding in highest
            if finding.key not in self._numbers
        ]
        if cases:
            run_one(self._mesh, int, "post_findings", cases=to_builtins(cases))
        return [self._numbers[finding.key] for finding in highest]

    def _open(self, finding: Finding, *, is_highest: bool) -> Case:
        number = self._numbers[finding.key] = self.opened + 1
        message = finding.message[:MESSAGE_LIMIT] + "…" * (len(finding.message) > MESSAGE_LIMIT)
        posted = msgspec.structs.replace(finding, message=message)
        return Case(
            audit=self.audit, root=self._root, number=number, finding=posted, is_highest=is_highest
        )

    def _say(self, text: str) -> None:
        self._narrator.say(about(BLACKBOARD, text))


def batches(scans: Iterable[Scan]) -> list[list[Finding]]:
    """Findings in batches of whole files, by path, so that duplicates meet in one batch."""
    cut: list[list[Finding]] = []
    path = ""
    for scan in sorted(scans, key=lambda scan: (scan.path, scan.analyser)):
        if not scan.findings:
            continue
        if not cut or (len(cut[-1]) >= BATCH and scan.path != path):
            cut.append([])
        cut[-1] += scan.findings
        path = scan.path
    return cut
