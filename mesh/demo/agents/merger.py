"""Deduplicates and ranks findings, and leaves the highest on the blackboard."""

from msgspec.structs import replace

from mesh.agent import Agent, Context
from mesh.demo import merging
from mesh.demo.cases import FINDINGS, Case
from mesh.demo.findings import Finding

MESSAGE_LIMIT = 1_000
"""Characters of a posted message. A tool may quote a literal that is too long for an entry."""

agent = Agent("merger")


@agent.skill(version="1", timeout=120, retries=3)
def merge_findings(findings: list[Finding], top: int) -> merging.Merged:
    """One finding per problem, for a batch of whole files."""
    return merging.merge(findings, top)


@agent.skill(version="1", timeout=120, retries=3)
def rank_findings(candidates: list[Finding], top: int) -> list[Finding]:
    """The highest findings of all batches, the highest first."""
    return merging.highest(candidates, top)


@agent.skill(version="1", timeout=120, retries=3)
async def post_findings(ctx: Context, root: str, findings: list[Finding]) -> str:
    """Opens a case for each finding, for whoever wants to review it. Returns the audit's id."""
    findings = [replace(each, message=each.message[:MESSAGE_LIMIT]) for each in findings]
    cases = [
        Case(audit=ctx.task, root=root, number=number, finding=finding)
        for number, finding in enumerate(findings, 1)
    ]
    await ctx.board.put_many({case.key(FINDINGS): case for case in cases})
    return ctx.task
