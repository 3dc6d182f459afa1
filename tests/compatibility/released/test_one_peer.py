"""The folder of one peer of each release opens whole, and its unfinished work ends.

This is the cheap sample of the slow tests beside it: each version starts once, for all its data.
"""

import json

import pytest

from mesh import Client
from tests.compatibility.released.bank import BANK, BANK_COMMANDS, Bank
from tests.compatibility.released.claims import CLAIMS, CLAIMS_COMMANDS, Claims
from tests.compatibility.released.flows import AGENT, EXPECTED, Runs, result_of
from tests.compatibility.released.json_keys import differences, missing, shapes
from tests.compatibility.released.orders import ORDERS, Orders
from tests.compatibility.released.workshop import WORKSHOP, WORKSHOP_COMMANDS, Workshop
from tests.support.releases.release import (
    FIRST,
    FOURTH,
    LATEST,
    PROGRAMS,
    RELEASES,
    ROLLING,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
    at_hand,
    mesh_folder,
    socket_of,
)

pytestmark = pytest.mark.processes
SINCE = {
    str(PROGRAMS / "keeper.py"): FIRST,
    AGENT: SECOND,
    BANK: THIRD,
    CLAIMS: FOURTH,
    ORDERS: SIXTH,
    WORKSHOP: SEVENTH,
}
"""The first release that can run each agent file."""


@pytest.mark.parametrize("release", RELEASES, ids=lambda release: release.commit)
def test_all_that_a_killed_peer_has_stored_is_there_and_goes_on(release):
    agents = [file for file, first in SINCE.items() if release in RELEASES[RELEASES.index(first) :]]
    with mesh_folder() as folder:
        older, newer = release.at(folder), at_hand(folder)
        older.mesh("up", "--peers", "1", *(f"--agents={each}" for each in agents), "--detach")
        address = socket_of(folder, "peer-1")
        bank = BANK in agents and Bank(older)
        claims = CLAIMS in agents and Claims(older)
        orders = ORDERS in agents and Orders(older)
        workshop = WORKSHOP in agents and Workshop(older)
        runs = AGENT in agents and Runs(older, address, folder / "logs", EXPECTED)
        left = older.program("store.py")
        keys = release == LATEST and shapes(
            older, BANK_COMMANDS + CLAIMS_COMMANDS + WORKSHOP_COMMANDS
        )
        seen = older.program("look.py", json.dumps(left))
        older.stop("kill -9")

        newer.mesh("up", "--detach")
        if release in ROLLING:
            newer.mesh("upgrade", "finalize")
        assert list(differences(newer.program("look.py", json.dumps(left)), seen)) == []
        if keys:
            assert list(missing(keys, shapes(newer, keys))) == []
        with Client(address=address) as client:
            client.board.put("go", 1)
            if runs:
                runs.finish_all(address)
            if bank:
                bank.finish_runs(client)
                bank.finish_actor_and_topic(client)
                bank.check_tokens(address)
            if claims:
                claims.finish(client)
            if orders:
                orders.finish(client)
            if workshop:
                workshop.finish(client, newer)
            for name, result in (("running", "held on"), ("waiting", "up again")):
                assert result_of(client, left["tasks"][name]) == result
