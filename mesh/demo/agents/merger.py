"""Deduplicates and ranks findings, and leaves the highest on the blackboard."""

from mesh.agent import Agent, Context
from mesh.demo import merging
from mesh.demo.cases import FINDINGS, Case
from mesh.demo.findings import Finding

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
async def post_findings(ctx: Context, cases: list[Case]) -> int:
    """Leaves cases for whoever wants to review them, and returns how many."""
    await ctx.board.put_many({case.key(FINDINGS): case for case in cases})
    return len(cases)
