"""Makes each configured coding agent an agent of the mesh, which works on items or reviews them."""

import math
import threading
import time
from collections.abc import Callable
from typing import Any

import msgspec

from mesh import Agent, Bid, Context, NoRetry
from mesh.crew.board import RECEIPTS, REVIEWS, SHARES
from mesh.crew.host import Host
from mesh.crew.landing.certificates import APPROVE, REJECT
from mesh.crew.landing.checks import variables
from mesh.crew.records import OWN_MACHINE, Names, Question, Returned, Review, Share, clipped
from mesh.crew.slots import slot
from mesh.crew.working.attempts import PARTS, SLACK_S, Assignment, Attempt, Command, text_of
from mesh.crew.working.prompts import review_prompt, verdict_in
from mesh.external_programs.checkouts import Checkout
from mesh.external_programs.runners import Ended

RECEIPT_TTL = "90d"
REVIEW_BYTES = 6000

FindBase = Callable[[Context, Assignment], tuple[str, bool]]
"""Returns the commit or ref that an assignment starts from here, and whether it is outdated."""


def coder(
    command: Command, names: Names, machine: str, find_base: FindBase, stopped: threading.Event
) -> Agent:
    """Return the agent that bids for a crew's items, and works on them with a command."""
    name = command.name if machine == OWN_MACHINE else f"{command.name}@{machine}"
    agent = Agent(name)
    command.runner.prepare()
    timeout_s = command.timeout_s * (PARTS if command.hooks else 2) + SLACK_S

    # A bad change is caught before it lands. A higher cost would idle an agent after one setback.
    @agent.skill(
        name=names.skill("code"), slots=command.settings.slots, timeout=timeout_s,
        usd_per_error="retry", **command.options,
    )  # fmt: skip
    def code(ctx: Context, assignment: Assignment, avoided: list[str], only: str) -> Returned:
        """Works on one item of a backlog, and returns the change."""
        ctx.progress(0, name)
        try:
            base, is_outdated = find_base(ctx, assignment)
        except Exception:
            command.charge_nothing(ctx)
            raise
        if is_outdated and ctx.attempt == 1:  # No earlier attempt can have saved any work.
            command.charge_nothing(ctx)
            return Returned(name)
        attempt = Attempt(ctx, command, name, assignment, stopped.is_set)
        returned = attempt.run(base, is_outdated=is_outdated)
        key = names.key(RECEIPTS, machine, ctx.task)
        ctx.board_sync.put(key, returned.receipt, ttl=RECEIPT_TTL)
        return returned

    @agent.quote(names.skill("code"))
    def quote(avoided: list[str], only: str) -> Bid | None:
        return None if name in avoided or only not in ("", machine) else command.bid

    return agent


def coder_at(host: Host, command: Command) -> Agent:
    """Return a `coder` for a host, which can see that an assignment is outdated."""

    def find_base(ctx: Context, assignment: Assignment) -> tuple[str, bool]:
        start = assignment.start
        is_outdated = host.read_facts(assignment.item).outdates(assignment.revision)
        host.obtain(start.bases)
        if start.patch is None and not host.settings.separate and len(start.bases) == 1:
            return host.branch.ref, is_outdated  # It may have moved while the assignment waited.
        return host.repository.commit_of(start, ctx.blobs_sync.get), is_outdated

    return coder(command, host.names, OWN_MACHINE, find_base, host.stopped)


def reviewer(host: Host, command: Command) -> Agent:
    """Return the agent that reviews changes with a command."""
    agent, skill = Agent(f"{command.name}-review"), host.names.skill(f"review.{command.name}")
    working = sum(host.settings.agents[name].slots for name in host.settings.workers)
    slots = command.settings.slots or working or 1

    @agent.skill(name=skill, slots=slots, timeout=command.timeout_s, **command.options)
    def review(ctx: Context, question: Question, is_for_vote: bool = False) -> Review:
        """Reads a change, and approves or rejects it."""
        ctx.progress(0, command.name)
        try:
            inputs = _review_inputs(ctx, host, question)
        except Exception:
            command.charge_nothing(ctx)
            raise

        def conclude(clone: Checkout, run: Callable[[float], Ended]) -> Any:
            ended = run(math.inf)
            if is_for_vote:  # The item's workflow does not see the tasks of a vote.
                failure = ended.error and Share.of_failure(str(ended.error), time.time(), 0)
                share = Share(1, ended.usd).plus(failure or Share())
                key = host.names.key(SHARES, agent.name, f"{ctx.task}-{ctx.attempt}")
                host.board.client.board.put(key, msgspec.to_builtins(share))
            # A review that has taken the bill past the budget has been paid for all the same.
            return ended._replace(overspent=None).value()

        told = variables(question.item, host.branch.of(question.item))
        with slot() as numbered:
            done = command.runner.run(ctx, inputs, told | numbered, host.stopped.is_set, conclude)
        if done["patch"] is not None:
            host.board.note_blob(question.item, done["patch"])
        answer = text_of(done["result"])
        if (is_approved := verdict_in(answer)) is None:
            end = clipped(answer, 300, keeps_end=True)
            raise ValueError(f"the review does not end with APPROVE or REJECT, but with {end!r}")
        text = clipped(answer, REVIEW_BYTES, keeps_end=True)
        return Review(command.name, question.tree, is_approved, text)

    return agent


def voter(host: Host) -> Agent:
    """Return an elector's voter, which rejects a change if any of this host's reviewers does."""
    agent, names = Agent("crew-voter"), host.names

    @agent.skill(name=names.skill("vote"), slots=64, retries=0)
    async def vote(ctx: Context, question: Question) -> str:
        """Has this elector's reviewers read a change."""
        skills = [names.skill(f"review.{name}") for name in host.settings.reviewers]
        calls = (ctx.call(skill, question=question, is_for_vote=True) for skill in skills)
        answers = await ctx.gather(*calls)
        reviews = msgspec.convert(list(answers), list[Review])
        is_approved = all(review.is_approved for review in reviews)
        said = "\n\n".join(it.text for it in reviews if it.is_approved == is_approved)
        review = Review(ctx.peer, question.tree, is_approved, clipped(said, REVIEW_BYTES))
        await ctx.board.put(names.key(REVIEWS, question.item, ctx.peer), review, ttl=RECEIPT_TTL)
        return APPROVE if is_approved else REJECT

    return agent


def _review_inputs(ctx: Context, host: Host, question: Question) -> dict[str, str]:
    """Rebuild the change, so that a reviewer reads exactly the tree that the question names."""
    repository, facts = host.repository, host.read_facts(question.item)
    host.obtain(question.snapshot.bases)
    base, tree = repository.tree_of(question.snapshot, ctx.blobs_sync.get)
    if (base, tree, facts.revision) != (question.base, question.tree, question.revision):
        raise NoRetry("the item or its change is not the one that the question names")
    taken = question.snapshot.sides(question.item)[0]
    prompt = review_prompt(
        facts.task,
        facts.instructions,
        instructions=host.settings.prompt,
        diff=repository.diff(base, tree),
        old_tests=question.old_tests,
        is_whole=bool(host.settings.reviewers),
        taken=taken,
        left_to_git=repository.left_to_git(question.snapshot.bases, tree) if taken else (),
    )
    return {"prompt": prompt, "base": repository.stand_in(tree, [base], "The change to review")}
