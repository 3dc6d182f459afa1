"""Merges the findings that many peers of a large mesh have in common, for people to read."""

import re
from collections.abc import Iterable

import msgspec

from mesh.local.notices.finding import Finding
from mesh.local.wording.peer_names import FEW, peer_names

STAND_IN = "PEER"
_NUMBER = re.compile(r"\d[\d,.]*( [kMGT]?i?B\b)?")


def merged(findings: Iterable[Finding]) -> list[Finding]:
    """Return one finding for those that differ only in their peer and in numbers.

    Nothing is merged unless more than a few are alike, so a small mesh's report stays as it is.
    """
    findings = list(findings)
    groups: dict[tuple[str, ...], list[Finding]] = {}
    for finding in findings:
        general = _general(finding)
        texts = (_NUMBER.sub("0", it) for it in (general.found, general.why, general.remedy))
        groups.setdefault((general.check, general.level, general.subject, *texts), []).append(
            finding
        )
    if all(len(group) <= FEW for group in groups.values()):
        return findings
    return [each for group in groups.values() for each in _merge(group)]


def _merge(group: list[Finding]) -> list[Finding]:
    names, general = list(map(_name_in, group)), _general(group[0])
    if len(group) == 1 or len(set(names)) < len(names):  # Each is needed if one peer has several.
        return group
    subject = general.subject.replace(STAND_IN, peer_names(names), 1)
    if all(_general(each) == general for each in group):
        return [msgspec.structs.replace(general, subject=subject)]
    found = f"{group[0].found} (at {names[0]}; the others' numbers are in `mesh doctor --json`)"
    return [msgspec.structs.replace(group[0], subject=subject, found=found)]


def _name_in(finding: Finding) -> str:
    return finding.subject.partition(" ")[0]


def _general(finding: Finding) -> Finding:
    """Return a finding with a stand-in for the first word of its subject."""
    name = re.compile(rf"(?<![\w-]){re.escape(_name_in(finding))}(?![\w-])")
    texts = {it: getattr(finding, it) for it in ("subject", "found", "why", "remedy")}
    return msgspec.structs.replace(finding, **{k: name.sub(STAND_IN, v) for k, v in texts.items()})
