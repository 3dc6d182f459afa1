"""Judges the swarm by what its tenants were told, and by what the model's provider was asked.

Each part of a document is a word that names its version, such as ``ada/0@2#1``. The provider
repeats the words of a prompt, so every request and summary shows what it was made from.
"""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass

from mesh import ChainReport

NOTES_PER_PART = 2
RESERVED = 600
"""More tokens than any request reserves, which is what an interrupted one is charged."""


@dataclass
class Posting:
    """One version of a document, with the final report and the summary that was read after it.

    `cut_short` is how many of its requests may have been under way when it was cancelled.
    """

    tenant: str
    document: str
    number: int
    size: int
    was_cancelled: bool = False
    cut_short: int = 0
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


def answer_to(prompt):
    return prompt.partition(" ")[2]


def versions_in(text):
    return set(re.findall(r"(\S+)#", text))


def judge(postings, requests, bills, interruptions=0):
    """Return the faults by kind.

    Args:
        postings: What the tenants did and got.
        requests: What the provider has counted.
        bills: The tokens that each tenant was charged in the end.
        interruptions: How many requests kills may have interrupted, for each tenant.
    """
    verdict = defaultdict(list)
    for request in requests:
        if len(versions_in(request.prompt)) != 1:
            verdict["a request mixes versions"].append(request.prompt)
    for posting in postings:
        own = [each for each in requests if posting.version in versions_in(each.prompt)]
        for fault in _faults(posting, own, interruptions):
            verdict[fault].append(posting)
    for tenant, bill in bills.items():
        own = [each for each in requests if f" {tenant}/" in each.prompt]
        theirs = [each for each in postings if each.tenant == tenant]
        is_itemised = interruptions or bill == sum(it.report.spent["tokens"] for it in theirs)
        cut_short = sum(each.cut_short for each in theirs)
        if not (is_itemised and _is_fair(bill, own, interruptions, cut_short)):
            verdict["a tenant's bill is wrong"].append((tenant, bill, _tokens(own)))
    return dict(verdict)


def _faults(posting, requests, interruptions):
    report, summary = posting.report, posting.summary
    if report.state not in (("done", "cancelled") if posting.was_cancelled else ("done",)):
        yield f"it ended as {report.state}"
    if any(each.began > posting.ended for each in requests):
        yield "work began after the end"
    if not _is_fair(report.spent["tokens"], requests, interruptions, posting.cut_short):
        yield "a chain's cost is wrong"
    if not interruptions and len({each.prompt for each in requests}) < len(requests):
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


def _tokens(requests):
    return sum(each.tokens for each in requests)


def _is_fair(bill, requests, interruptions, cut_short):
    """A kill may lose a charge. Both a kill and a cancel may turn one into its reservation."""
    excess = bill - _tokens(requests)
    return -interruptions * RESERVED <= excess <= (interruptions + cut_short) * RESERVED
