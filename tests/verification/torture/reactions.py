"""Gives the writes and reactions of a run to the checker that the simulator uses too."""

from collections.abc import Iterator

from simulations.models.reaction_history import Handling, ReactionHistory, Rule, Write
from tests.verification.torture.agents import COUNTS, LEVEL, NOTES
from tests.verification.torture.history import History

RULES = (
    Rule("mirror", NOTES, deletes=True),
    Rule("escalate", NOTES, selects=lambda name: name.startswith("urgent")),
    Rule("overflow", COUNTS, above=LEVEL),
)
ACTIONS = {"plain": "put", "urgent": "put", "brief": "put", "delete": "delete", "raise": "raise"}
"""By the word with which the name of a write begins."""
WRITER_LOSS = ("power cut", "destroy", "retire")


def check_reactions(history: History) -> Iterator[tuple[str, str, str]]:
    """Yields a guarantee, an operation and the evidence."""
    reactions, board = reactions_in(history), history.board
    missed = reactions.missed(board) if history.is_complete and board is not None else []
    for guarantee, key, evidence in (*reactions.violations(board or {}), *missed):
        yield guarantee, key.partition("/")[2], evidence


def reactions_in(history: History) -> ReactionHistory:
    reactions, losses = ReactionHistory(RULES), history.happened(*WRITER_LOSS)
    for each in (request for some in history.requests.values() for request in some):
        if each.action == "write" and each.outcome != "refused":
            kind = each.value.partition("-")[0]
            key = (COUNTS if kind == "raise" else NOTES) + each.operation
            after = (each.result,) if each.result else ()
            is_at_risk = any(each.host in e.hosts and each.time < e.time for e in losses)
            reactions.wrote(
                Write(key, each.value, ACTIONS[kind], each.time, after, kind == "brief", is_at_risk)
            )
    seen = [each for some in history.executions.values() for each in some if each.reaction]
    for each in sorted(seen, key=lambda each: each.time):
        handling = Handling(each.what, each.reaction, each.key, each.task, each.state)
        reactions.handled(handling, each.time)
    return reactions
