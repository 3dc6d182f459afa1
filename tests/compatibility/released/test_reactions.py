"""The reactions, quotes, votes and chains of a release outlast a change of version."""

import pytest

from mesh import Client
from tests.compatibility.released.claims import CLAIMS, CLAIMS_COMMANDS, Claims
from tests.compatibility.released.journeys import journeys, travel
from tests.compatibility.released.json_keys import missing, shapes
from tests.support.releases.release import (
    FIFTH,
    FOURTH,
    SEVENTH,
    SIXTH,
    at_hand,
    mesh_folder,
    socket_of,
)

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.mark.parametrize("trip", journeys(FOURTH, FIFTH, SIXTH, SEVENTH))
def test_each_state_is_handled_once_and_commands_print_the_same_keys(trip):
    release, journey = trip
    with mesh_folder() as folder:
        claims, before = travel(
            *trip, folder, [CLAIMS], lambda it: (Claims(it), shapes(it, CLAIMS_COMMANDS))
        )
        if journey == "back":
            assert list(missing(shapes(release.at(folder), CLAIMS_COMMANDS), before)) == []
        else:
            assert list(missing(before, shapes(at_hand(folder), CLAIMS_COMMANDS))) == []
        with Client(address=socket_of(folder, "peer-1")) as client:
            claims.finish(client)
        trace = at_hand(folder).mesh("trace", "payouts/quoted").rows
        assert [row["hop"] for row in trace if row["kind"] == "run"] == [1, 2, 3]
