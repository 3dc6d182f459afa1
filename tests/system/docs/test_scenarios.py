"""The page on scenarios names every key that a file may have."""

import re

import msgspec
import pytest

from simulations.clients.actors import ActorLoad
from simulations.clients.agents import AgentLoad
from simulations.clients.blobs import BlobLoad
from simulations.clients.board import BoardLoad
from simulations.clients.publishers import TopicLoad
from simulations.clients.tasks import Load
from simulations.clients.voting import VotingLoad
from simulations.scenario import Rates, Scenario
from simulations.schedule import KINDS
from simulations.world.modelled_agents import Behaviour
from tests.support.paths import ROOT

PAGE = (ROOT / "docs" / "contribute" / "scenarios.md").read_text(encoding="utf-8")
OF_EVERY_FAULT = {"at_ms", "draw", "times", "every_ms"}
"""What the page says once, for all faults."""


@pytest.mark.parametrize("kind", KINDS)
def test_every_key_of_a_fault_is_there(kind: str) -> None:
    # `slow` is a rate as well; the faults come after the rates.
    table = PAGE.partition("\n## Faults\n")[2]
    [told] = re.findall(rf"^\| `{kind}` \|.*$", table, re.MULTILINE)
    fields = set(KINDS[kind].__struct_fields__) - OF_EVERY_FAULT
    assert fields <= set(re.findall(r"`(\w+)`", told))


@pytest.mark.parametrize(
    "table",
    [
        Scenario,
        Load,
        ActorLoad,
        TopicLoad,
        AgentLoad,
        BoardLoad,
        BlobLoad,
        VotingLoad,
        Rates,
        Behaviour,
    ],
)
def test_every_key_of_a_table_is_there(table: type[msgspec.Struct]) -> None:
    told = set(re.findall(r"`\[?(\w+)\]?`", PAGE)) | {"faults"}
    assert set(table.__struct_fields__) <= told
