"""The guards of posted chains."""

from unittest.mock import patch

from msgspec.structs import replace

from protocols.chains import waits
from protocols.chains.answers import ChainAnswers
from protocols.chains.messages import ChainQuery
from protocols.chains.verdicts import Snapshot
from simulations.mutants.patches import Mutant, Patch, Patches


def _single_wave() -> Patch:
    """The wave asks for the lists, or their absence alone would give the mutant away."""
    return Patches(
        patch.object(Snapshot, "confirms", lambda self, *_: self.is_quiet),
        patch.object(waits, "ChainQuery", lambda *it: replace(ChainQuery(*it), wants_lists=True)),
    )


CHAIN_MUTANTS = (
    Mutant("a chain is at rest after a single wave", _single_wave, ("chains",)),
    Mutant(
        "a leader answers a wave before it has looked at the chain's writes",
        lambda: patch.object(ChainAnswers, "_copy", lambda *_: ""),
        ("chains",),
    ),
)
