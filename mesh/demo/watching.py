"""Waits for the swarm's verdicts, and tells how each came about.

Nothing here steers the agents. Every line is read from the blackboard or from the mesh's record of
an auction. The first case of each kind and the first dispute are told in full, and every vote.
"""

import time
from collections import Counter
from collections.abc import Iterator

import msgspec

from mesh.demo.cases import DISPUTES, FINDINGS, REVIEWS, VERDICTS, Ruling
from mesh.demo.crew import TaskWentWrong
from mesh.demo.deciding import Settled
from mesh.demo.face import LIAR, DemoClient
from mesh.demo.narration import AUCTION, BLACKBOARD, VOTE, Narrator, about, counted
from mesh.local.errors import Refused

POLL_S = 0.25
IDLE_POLLS_LIMIT = 1_200
"""After this many polls without a new verdict, at least five minutes, the demo gives up."""


def watch(client: DemoClient, audit: str, cases: int, narrator: Narrator) -> list[Ruling]:
    """Returns the rulings on an audit's cases, in the order of their numbers.

    Raises:
        TaskWentWrong: A reaction has failed, or the swarm makes no progress.
    """
    rulings: list[Ruling] = []
    shown: set[str] = set()
    for ruling in _rulings(client, audit, cases):
        rulings.append(ruling)
        case = ruling.case
        features = {case.field, "dispute"} if case.is_disputed else {case.field}
        if not features <= shown:
            shown |= features
            for line in _story(client, ruling):
                narrator.say(line)
        if ruling.settled is not None:
            narrator.say(about(VOTE, f"{case.key(VERDICTS)}: {_vote(ruling.settled)}"))
    won = Counter(review.reviewer for each in rulings for review in each.case.reviews)
    narrator.say(about(AUCTION, f"reviews won: {counted(won)}"))
    voted = sum(each.settled is not None for each in rulings)
    text = f"all cases are closed: {cases - voted} by two reviewers who agree, {voted} by a vote"
    narrator.say(about(BLACKBOARD, text))
    return sorted(rulings, key=lambda each: each.case.number)


def _rulings(client: DemoClient, audit: str, cases: int) -> Iterator[Ruling]:
    """Yields each case's ruling once, when it appears."""
    left, idle_polls = set(range(1, cases + 1)), 0
    while idle_polls < IDLE_POLLS_LIMIT:
        idle_polls += 1
        for entry in client.board.ls(VERDICTS):
            ruling = msgspec.convert(entry.value, Ruling)
            if ruling.case.audit == audit and ruling.case.number in left:
                left.remove(ruling.case.number)
                idle_polls = 0
                yield ruling
        if not left:
            return
        if failure := _failure(client):
            raise TaskWentWrong(failure)
        time.sleep(POLL_S)
    raise TaskWentWrong(
        f"the agents have stopped making progress, and {len(left)} of {cases} findings have no "
        "verdict: run the demo with --ui to see what they wait for"
    )


def _failure(client: DemoClient) -> str:
    """Describes a reaction that has failed for good, or returns ""."""
    try:
        for name in (row["reaction"] for row in client.reactions() if row["failed"]):
            for task in client.tasks("dead", "failed", skill=name):
                return f"the reaction {name} failed: {task['error']['message']}"
    except Refused:  # A partition is failing over, so the next poll asks again.
        pass
    return ""


def _story(client: DemoClient, ruling: Ruling) -> Iterator[str]:
    case, finding = ruling.case, ruling.case.finding
    yield about(BLACKBOARD, f"{case.key(FINDINGS)}: {finding.place} ({case.field}, {finding.rule})")
    stages = [("review", REVIEWS), ("second opinion", DISPUTES if case.needs_vote else VERDICTS)]
    for (what, prefix), review, task in zip(stages, case.reviews, case.tasks, strict=True):
        yield about(AUCTION, f"  {review.reviewer} wins the {what}{_bids(client, task)}")
        word = "confirms" if review.confirm else "rejects"
        yield about(BLACKBOARD, f"  {case.key(prefix)}: {review.reviewer} {word}: {review.reason}")
    if case.needs_vote:
        why = "the reviewers disagree" if case.is_disputed else "this is the highest finding"
        yield about(VOTE, f"  {why}, so the juror at every peer votes")


def _bids(client: DemoClient, task: str) -> str:
    """The cost that each agent bid for a task, or "" if its leader cannot be asked just now."""
    try:
        lots = client.why(task)["lots"]
    except Refused:
        return ""
    bids = [bid for lot in lots for bid in lot["bids"] if bid.get("agent")]
    costs = {bid["agent"]: bid["cost"] for bid in bids if bid["score"] is not None}
    told = [f"{name} asks {costs[name]:g}" for name in sorted(costs, key=costs.__getitem__)]
    abstaining = {bid["agent"] for bid in bids if bid["outcome"] == "abstained"}
    told += [f"{name} abstains" for name in sorted(abstaining)]
    return f" ({', '.join(told)})" if told else ""


def _vote(vote: Settled) -> str:
    if not vote.outcome:
        return "the jurors are undecided"
    told = f"{vote.outcome} by {vote.majority} to {len(vote.dissent)}, {vote.status}"
    if vote.dissent:
        names = [f"{peer} (the liar)" if peer == LIAR else peer for peer in vote.dissent]
        told += f"; against: {', '.join(names)}"
    return told + (f"; absent: {', '.join(vote.missing)}" if vote.missing else "")
