"""A crew that works off a backlog of bugs; see docs/examples/crew.md."""

import os
import sys
from dataclasses import dataclass, field
from typing import Any

import repository

from mesh import Agent, Context, Model, TaskFailed

agent = Agent("crew")
MODEL, URL = os.environ["CREW_MODEL"].split("@")
model = Model(MODEL, url=URL, max_tokens=20)
ROUNDS = 4

fix = agent.add_queue("fix", takers="coder-*", lease=os.getenv("CREW_LEASE", "30m"), retries=4)
check = agent.add_command("check", [sys.executable, "check.py"], output="json", timeout="10m")


@dataclass
class Bug:
    """A bug, whose name is also that of its test. Small ones are sent to an agent."""

    name: str
    report: str
    after: list[str] = field(default_factory=list)
    small: bool = False


@agent.workflow(strict=True)
async def work_off(ctx: Context, bugs: list[Bug]) -> dict[str, str]:
    """Repairs each bug once those before it are merged, and says what has become of all."""
    ends: dict[str, str] = {}
    while ready := [
        bug
        for bug in bugs
        if bug.name not in ends and all(ends.get(it, "").startswith("merged") for it in bug.after)
    ]:
        base = await ctx.step(repository.head)
        results = await ctx.map(repair, [{"bug": bug, "base": base} for bug in ready])
        ends |= {bug.name: end for bug, end in zip(ready, results, strict=True)}
    return {bug.name: ends.get(bug.name, "blocked by another bug") for bug in bugs}


@agent.workflow(strict=True, slots=16)
async def repair(ctx: Context, bug: Bug, base: str) -> str:
    """Has a bug fixed, tested, reviewed and merged. A patch that fails goes back into the queue."""
    task, setbacks = f"Fix the bug '{bug.name}' in till.py: {bug.report}", list[str]()
    for _ in range(ROUNDS):
        prompt = "\nAn earlier patch failed: ".join([task, *setbacks])
        coder = "code" if bug.small and not setbacks else "fix"
        try:
            done = await ctx.call(coder, prompt=prompt, base=base)
        except TaskFailed as failed:
            return f"given up, because no agent has finished it: {failed.kind}"
        if not (setback := await land(ctx, bug, base, done)):
            return "; ".join(["merged", *(f"redone because {each}" for each in setbacks)])
        setbacks.append(setback)
        base = await ctx.step(repository.head)
    return f"given up, because {setbacks[-1]}"


async def land(ctx: Context, bug: Bug, base: str, done: Any) -> str:
    """Merge a coder's patch, or return why it was not merged."""
    if not (isinstance(done, dict) and done.get("patch")):
        return "it had no changes, or was not made in a worktree"
    patch = (await ctx.blobs.get(done["patch"])).decode()
    if failure := await ctx.call(check, base=base, patch=patch, test=bug.name):
        return f"its test said: {failure}"
    evidence = {"report": bug.report, "patch": patch}
    vote = await ctx.decide(review, evidence, options=["yes", "no"], independent=True)
    verdict = vote.choice
    if not vote.is_certified:
        text = f"The reviewers are not sure of the fix for '{bug.name}'. Merge it?"
        verdict = await ctx.ask(text, options=["yes", "no"], about=evidence)
    if verdict != "yes":
        return "it was rejected in review"
    is_merged = await ctx.options(exclusive="main").call(merge, bug=bug.name, patch=patch)
    return "" if is_merged else "it conflicted with main"


@agent.skill(slots=4)
async def review(ctx: Context, report: str, patch: str) -> str:
    """Says whether a patch should be merged."""
    question = "Does this patch fix the bug, and do nothing else? Answer only yes or no."
    return await model.ask(f"{question}\n\nBug: {report}\n\n{patch}")


@agent.skill
def merge(bug: str, patch: str) -> bool:
    """Commits a patch to main, unless it conflicts."""
    return repository.merge(bug, patch)
