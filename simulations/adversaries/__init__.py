"""Peers that lie, one kind of lie a file, by name."""

from simulations.adversaries.bidders import Defaulter, Underbidder, Unrevealed
from simulations.adversaries.board import (
    BoardFlooder,
    Breeder,
    Dropper,
    Eraser,
    Forger,
    Forker,
    Futurist,
    Muffler,
    Repeater,
    Withholder,
)
from simulations.adversaries.censor import Censor
from simulations.adversaries.counterfeiter import Counterfeiter
from simulations.adversaries.flooder import Flooder
from simulations.adversaries.garbler import Garbler
from simulations.adversaries.ghosts import Ghosts
from simulations.adversaries.grinder import Grinder
from simulations.adversaries.impersonator import Impersonator
from simulations.adversaries.latecomer import Latecomer
from simulations.adversaries.meddler import Meddler
from simulations.adversaries.multitude import Multitude
from simulations.adversaries.notary import Notary
from simulations.adversaries.outcast import Outcast
from simulations.adversaries.perjurer import Perjurer
from simulations.adversaries.poisoner import Poisoner
from simulations.adversaries.replayer import Replayer
from simulations.adversaries.sinkhole import Sinkhole
from simulations.adversaries.slanderer import Inflater, Slanderer
from simulations.adversaries.squatter import Squatter
from simulations.adversaries.tamperer import Tamperer
from simulations.adversaries.trespasser import Trespasser
from simulations.adversaries.understater import Understater
from simulations.adversaries.voting import (
    Absentee,
    Dripper,
    Equivocator,
    Plagiarist,
    Reticent,
    Shirker,
    Turncoat,
)
from simulations.world.adversary import Adversary

ADVERSARIES: dict[str, type[Adversary]] = {
    "garbler": Garbler,
    "ghosts": Ghosts,
    "slanderer": Slanderer,
    "censor": Censor,
    "inflater": Inflater,
    "unrevealed": Unrevealed,
    "underbidder": Underbidder,
    "defaulter": Defaulter,
    "meddler": Meddler,
    "replayer": Replayer,
    "flooder": Flooder,
    "impersonator": Impersonator,
    "latecomer": Latecomer,
    "multitude": Multitude,
    "poisoner": Poisoner,
    "understater": Understater,
    "outcast": Outcast,
    "forker": Forker,
    "repeater": Repeater,
    "forger": Forger,
    "scribbler": BoardFlooder,
    "futurist": Futurist,
    "withholder": Withholder,
    "overstater": Dropper,
    "muffler": Muffler,
    "breeder": Breeder,
    "sinkhole": Sinkhole,
    "tamperer": Tamperer,
    "eraser": Eraser,
    "trespasser": Trespasser,
    "counterfeiter": Counterfeiter,
    "equivocator": Equivocator,
    "turncoat": Turncoat,
    "reticent": Reticent,
    "absentee": Absentee,
    "shirker": Shirker,
    "dripper": Dripper,
    "plagiarist": Plagiarist,
    "notary": Notary,
    "perjurer": Perjurer,
    "grinder": Grinder,
    "squatter": Squatter,
}
