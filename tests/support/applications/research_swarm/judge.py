"""Judges the swarm by what its tenants were told, and by what the model's provider was asked.

Each part of a document is a word that names its version, such as ``ada/0@2#1``. The provider
repeats the words of a prompt, so every request and summary shows what it was made from.
"""

import math
import re
from collections import Counter, defaultdict
from dataclasses import dataclass

from mesh import ChainReport

NOTES_PER_PART = 2
SETTLING_S = 0.25
"""How long after its answer a request's cost may be on its way to the accounts."""


@dataclass
class Posting:
    """One version of a document, with the final report and the summary that was read after it.

    `cancelled` is when its tenant began to cancel it.
    """

    tenant: str
    document: str
    number: int
    size: int
    cancelled: float | None = None
    was_edited: bool = False
    report: ChainReport | None = None
    ended: float = 0.0
    summary: dict | None = None

    @property
    def version(self):
        return f"{self.tenant}/{self.document}@{self.number}"

    @property
    def parts(self):
        return [f"{self.version}#{n}" for n in range(self.size)]


@dataclass
class Request:
    """A request that the provider has counted."""

    began: float
    prompt: str
    tokens: int
    was_cut_off: bool = False


@dataclass
class Use:
    """A handler's use of the model, from before its reservation until it has the answer."""

    began: float
    prompt: str
    reserved: int
    ended: float = math.inf

    def is_during(self, start, end):
        return self.began <= end and start <= self.ended + SETTLING_S


def uses_in(notes):
    """Return the uses of which `watching` has told."""
    return list({tuple(note[:2]): Use(*note) for note in notes}.values())


def answer_to(prompt):
    return prompt.partition(" ")[2]


def versions_in(text):
    return set(re.findall(r"(\S+)#", text))


def judge(postings, requests, uses, bills, kills=()):
    """Return the faults by kind.

    Args:
        postings: What the tenants did and got.
        requests: What the provider has counted.
        uses: What the handlers have asked of it.
        bills: The tokens that each tenant was charged in the end.
        kills: For each kill, freeze or split, the times between which it began.
    """
    verdict, ranges = defaultdict(list), defaultdict(list)
    for request in requests:
        if len(versions_in(request.prompt)) != 1:
            verdict["a request mixes versions"].append(request.prompt)
    for posting in postings:
        own, used = _of(posting, requests), _of(posting, uses)
        killed = [use for use in used if any(use.is_during(*kill) for kill in kills)]
        least, most = _fair_cost(posting, own, used, killed)
        ranges[posting.tenant].append((least, most))
        if not least <= posting.report.spent["tokens"] <= most:
            verdict["a chain's cost is wrong"].append((posting, least, most))
        for fault in _faults(posting, own, killed):
            verdict[fault].append(posting)
    for tenant, bill in bills.items():
        least, most = map(sum, zip(*ranges[tenant], strict=True))
        items = [each.report.spent["tokens"] for each in postings if each.tenant == tenant]
        if not (least <= bill <= most and (kills or bill == sum(items))):
            verdict["a tenant's bill is wrong"].append((tenant, bill, least, most))
    return dict(verdict)


def _of(posting, asked):
    return [each for each in asked if posting.version in versions_in(each.prompt)]


def _fair_cost(posting, requests, uses, killed):
    """Return the least and the most tokens that a posting may be charged.

    An interrupted request is billed an estimate, from that of its prompt up to its reservation. A
    kill may also lose its charge.
    """
    cancel = posting.cancelled, posting.ended
    stopped = [] if posting.cancelled is None else [it for it in uses if it.is_during(*cancel)]
    least, most = 0, sum(use.reserved for use in uses if use in killed or use in stopped)
    for request in requests:
        earlier = [it for it in uses if it.prompt == request.prompt and it.began <= request.began]
        use = max(earlier, key=lambda it: it.began)
        if use not in killed:
            for_prompt = min(request.tokens, len(request.prompt) // 5)
            least += for_prompt if request.was_cut_off or use in stopped else request.tokens
        if request.was_cut_off:
            most += use.reserved
        elif use not in killed and use not in stopped:
            most += request.tokens
    return least, most


def _faults(posting, requests, killed):
    report, summary = posting.report, posting.summary
    if report.state not in (("done",) if posting.cancelled is None else ("done", "cancelled")):
        yield f"it ended as {report.state}"
    if any(each.began > posting.ended for each in requests):
        yield "work began after the end"
    answered = Counter(each.prompt for each in requests if not each.was_cut_off)
    if max((answered - Counter(use.prompt for use in killed)).values(), default=0) > 1:
        yield "work was done twice"
    if summary is not None and len(versions_in(summary["text"])) != 1:
        yield "a summary mixes versions"
    whole = Counter(posting.parts * NOTES_PER_PART)
    is_whole = summary and summary["complete"] and Counter(summary["text"].split()) == whole
    is_excused = posting.was_edited and f"docs/{posting.tenant}/{posting.document}" in (
        report.superseded
    )
    if report.state == "done" and not (is_whole or is_excused):
        yield "done without its summary"
