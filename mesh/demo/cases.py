"""What the demo's agents leave for each other on the blackboard.

A case keeps its number while it moves through the prefixes:

| Prefix        | Written by          | Who reacts                                         |
|---------------|---------------------|----------------------------------------------------|
| ``findings/`` | the merger          | the reviewer with the best bid                     |
| ``reviews/``  | that reviewer       | the best of the other reviewers                    |
| ``disputes/`` | the second reviewer | the clerk, who holds a vote                        |
| ``verdicts/`` | either of the last  | nobody: the command reads them to write its report |
"""

import msgspec

from mesh.demo.deciding import Settled
from mesh.demo.findings import Finding, Judgement, Verdict
from mesh.demo.review import CONFIRMED

FINDINGS, REVIEWS, DISPUTES, VERDICTS = "findings/", "reviews/", "disputes/", "verdicts/"


def key_of(prefix: str, number: int) -> str:
    """Returns the key of a case under one of the prefixes."""
    return f"{prefix}{number:02}"


class Case(msgspec.Struct, frozen=True, kw_only=True):
    """A finding under review.

    Attributes:
        audit: Tells this audit's entries from those of an earlier one.
        root: The audited tree.
        number: Counts the audit's cases from 1, in the order in which they were opened.
        finding: What a tool found.
        is_highest: Whether no higher finding was known when the case was opened.
        reviews: What reviewers have said so far.
        tasks: The id of each review's task, under which the mesh keeps its auction.
    """

    audit: str
    root: str
    number: int
    finding: Finding
    is_highest: bool = False
    reviews: tuple[Verdict, ...] = ()
    tasks: tuple[str, ...] = ()

    def key(self, prefix: str) -> str:
        """Returns its key under one of the prefixes."""
        return key_of(prefix, self.number)

    @property
    def field(self) -> str:
        """The kind by which reviewers bid: ``security``, ``complexity`` or ``lint``."""
        kind = self.finding.kind.partition("-")[0]
        return "complexity" if kind == "maintainability" else kind

    @property
    def is_disputed(self) -> bool:
        """Whether its reviewers disagree."""
        return len({review.confirm for review in self.reviews}) > 1

    @property
    def needs_vote(self) -> bool:
        """Whether the jurors decide. The worst finding is never left to two reviewers."""
        return self.is_disputed or self.is_highest


class Ruling(msgspec.Struct, frozen=True):
    """A closed case, with the jurors' decision if there was a vote."""

    case: Case
    settled: Settled | None = None

    @property
    def judgement(self) -> Judgement:
        """The case as the report shows it."""
        case, vote = self.case, self.settled
        confirmed = case.reviews[0].confirm if vote is None else vote.outcome == CONFIRMED
        return Judgement(finding=case.finding, confirmed=confirmed, votes=list(case.reviews))
