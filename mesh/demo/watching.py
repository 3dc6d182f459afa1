"""Waits for the swarm's verdicts, and tells how each came about.

Nothing here steers the agents. Every line is read from the blackboard or from the mesh's record of
an auction. The first case of each kind and the first dispute are told in full. A vote is told if it
is the first with its status and its absent voters, and all votes are summed up at the end.
"""

import time
from collections import Counter
from collections.abc import Iterator, Sequence

import msgspec

from mesh.demo.cases import DISPUTES, FINDINGS, REVIEWS, VERDICTS, Ruling, key_of
from mesh.demo.crew import TaskWentWrong
from mesh.demo.deciding import Settled
from mesh.demo.face import LIAR, DemoClient
from mesh.demo.narration import AUCTION, BLACKBOARD, VOTE, Narrator, about, counted
from mesh.local.errors import Refused

POLL_S = 0.25
IDLE_POLLS_LIMIT = 1_200
"""After this many polls without a new verdict, at least five minutes, the demo gives up."""


class Watcher:
    """Collects the rulings on an audit's cases, and tells of those that show something new."""

    def __init__(self, client: DemoClient, audit: str, narrator: Narrator) -> None:
        self._client, self._audit, self._narrator = client, audit, narrator
        self._rulings: dict[int, Ruling] = {}
        self._shown: set[object] = set()
        self._next_glance = 0.0

    def glance(self, opened: int) -> None:
        """Looks for new rulings if some of the `opened` cases lack one, at most once a poll."""
        if len(self._rulings) < opened and time.monotonic() >= self._next_glance:
            self._look()
            self._next_glance = time.monotonic() + POLL_S

    def wait(self, numbers: Sequence[int]) -> list[Ruling]:
        """Returns the rulings on the cases of the final list, which come with the highest first.

        Raises:
            TaskWentWrong: A reaction to one of them has failed, or the swarm makes no progress.
        """
        idle_polls = 0
        while left := [number for number in numbers if number not in self._rulings]:
            if idle_polls:
                if failure := _failure(self._client, left):
                    raise TaskWentWrong(failure)
                time.sleep(POLL_S)
            if idle_polls >= IDLE_POLLS_LIMIT:
                raise TaskWentWrong(
                    f"the agents have stopped making progress, and {len(left)} of {len(numbers)} "
                    "findings have no verdict: run the demo with --ui to see what they wait for"
                )
            idle_polls = 0 if self._look() else idle_polls + 1
        rulings = [self._rulings[number] for number in numbers]
        # A finding that was the highest only for a while has had a vote that it did not need.
        rulings[1:] = [each if each.case.is_disputed else Ruling(each.case) for each in rulings[1:]]
        for line in _summary(rulings):
            self._narrator.say(line)
        return rulings

    def _look(self) -> bool:
        """Takes the new rulings from the blackboard, and returns whether there were any."""
        before = len(self._rulings)
        for entry in list(self._client.board.ls(VERDICTS)):
            ruling = msgspec.convert(entry.value, Ruling)
            if ruling.case.audit == self._audit and ruling.case.number not in self._rulings:
                self._rulings[ruling.case.number] = ruling
                self._tell(ruling)
        return len(self._rulings) > before

    def _tell(self, ruling: Ruling) -> None:
        case, vote = ruling.case, ruling.settled
        features = {case.field, "dispute"} if case.is_disputed else {case.field}
        has_story = not features <= self._shown
        if has_story:
            self._shown |= features
            for line in _story(self._client, ruling):
                self._narrator.say(line)
        if vote is not None and (has_story or (vote.status, *vote.missing) not in self._shown):
            self._shown.add((vote.status, *vote.missing))
            self._narrator.say(about(VOTE, f"{case.key(VERDICTS)}: {_vote(vote)}"))


def _failure(client: DemoClient, numbers: Sequence[int]) -> str:
    """Describes a reaction to one of these cases that has failed for good, or returns ""."""
    keys = {key_of(prefix, n) for prefix in (FINDINGS, REVIEWS, DISPUTES) for n in numbers}
    try:
        for name in (row["reaction"] for row in client.reactions() if row["failed"]):
            for task in client.tasks("dead", "failed", skill=name):
                if task["tags"]["key"] in keys:
                    return f"the reaction {name} failed: {task['error']['message']}"
    except Refused:  # A partition is failing over, so the next poll asks again.
        pass
    return ""


def _summary(rulings: Sequence[Ruling]) -> Iterator[str]:
    if not rulings:
        return
    won = Counter(review.reviewer for each in rulings for review in each.case.reviews)
    yield about(AUCTION, f"reviews won: {counted(won)}")
    votes = [each.settled for each in rulings if each.settled is not None]
    statuses = Counter(vote.status for vote in votes)
    told = ", ".join(f"{statuses[status]} {status}" for status in sorted(statuses))
    for word, peers in (
        ("against", Counter(peer for vote in votes for peer in vote.dissent)),
        ("absent", Counter(peer for vote in votes for peer in vote.missing)),
    ):
        if peers:
            told += f"; {word}: {', '.join(f'{_named(p)} in {peers[p]}' for p in sorted(peers))}"
    yield about(VOTE, f"votes: {told}")
    agreed = len(rulings) - len(votes)
    text = f"all cases are closed: {agreed} by two reviewers who agree, {len(votes)} by a vote"
    yield about(BLACKBOARD, text)


def _story(client: DemoClient, ruling: Ruling) -> Iterator[str]:
    case, finding = ruling.case, ruling.case.finding
    yield about(BLACKBOARD, f"{case.key(FINDINGS)}: {finding.place} ({case.field}, {finding.rule})")
    stages = [("review", REVIEWS), ("second opinion", DISPUTES if case.needs_vote else VERDICTS)]
    for (what, prefix), review, task in zip(stages, case.reviews, case.tasks, strict=True):
        yield about(AUCTION, f"  {review.reviewer} wins the {what}{_bids(client, task)}")
        word = "confirms" if review.confirm else "rejects"
        yield about(BLACKBOARD, f"  {case.key(prefix)}: {review.reviewer} {word}: {review.reason}")
    if case.needs_vote:
        why = "the reviewers disagree" if case.is_disputed else "this is the highest finding so far"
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
        told += f"; against: {', '.join(map(_named, vote.dissent))}"
    return told + (f"; absent: {', '.join(vote.missing)}" if vote.missing else "")


def _named(peer: str) -> str:
    return f"{peer} (the liar)" if peer == LIAR else peer
