"""The guards of posted chains."""

from unittest.mock import patch

from protocols.tasks.chains.answers import ChainAnswers
from protocols.tasks.chains.verdicts import Snapshot
from simulations.mutants.patches import Mutant

CHAIN_MUTANTS = (
    Mutant(
        "a chain is at rest after a single wave",
        lambda: patch.object(Snapshot, "confirms", lambda self, *_: self.is_quiet),
        ("chains",),
    ),
    Mutant(
        "a leader answers a wave before it has looked at the chain's writes",
        lambda: patch.object(ChainAnswers, "_copy", lambda *_: ""),
        ("chains",),
    ),
)
