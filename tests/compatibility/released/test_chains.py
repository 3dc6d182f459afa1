"""Open chains, votes and reservations, scores and search spaces outlast a change of version."""

from types import SimpleNamespace

import pytest

from mesh import Client
from tests.compatibility.released.journeys import journeys, travel
from tests.compatibility.released.json_keys import missing, shapes
from tests.compatibility.released.studies import STUDIES, Studies
from tests.support.processes.rig import until
from tests.support.releases.release import (
    FIFTH,
    PROGRAMS,
    SEVENTH,
    SIXTH,
    at_hand,
    mesh_folder,
    socket_of,
)

pytestmark = pytest.mark.processes
LOOKING = ("chain show {open}", "chain trace {done}", "board status", "budget acme", "agents")


@pytest.fixture(scope="module", params=journeys(FIFTH, SIXTH, SEVENTH))
def left(request):
    def begin(version):
        studies = Studies(version)
        commands = [each.format(**studies.chains) for each in LOOKING]
        return SimpleNamespace(studies=studies, keys=shapes(version, commands))

    release, journey = request.param
    with mesh_folder() as folder:
        # A polite stop would end the attempts that hold the vote and the reservation open.
        left = travel(release, journey, folder, [STUDIES], begin, "kill -9")
        if journey == "back":
            left.older, left.newer = shapes(release.at(folder), left.keys), left.keys
        else:
            left.older, left.newer = left.keys, shapes(at_hand(folder), left.keys)
        with Client(address=socket_of(folder, "peer-1")) as left.client:
            yield left


def test_commands_print_the_keys_that_scripts_read(left):
    assert list(missing(left.older, left.newer)) == []


@pytest.mark.parametrize("check", Studies.CHECKS)
def test_the_work_goes_on_as_if_nothing_had_changed(left, check):
    check(left.studies, left.client)


def await_balance(client, spent, reserved):
    def balance():
        told = client.budget("acme")
        return told["spent"]["tokens"], told["reserved"]["tokens"]

    until(lambda: balance() == (spent, reserved), f"{spent} spent and {reserved} reserved")


@pytest.mark.slow
def test_balances_and_open_reservations_survive_the_upgrade_and_the_finalisation():
    terms = {"principal": "acme", "budget": {"tokens": 100_000}}
    with mesh_folder() as folder:
        older, newer = FIFTH.at(folder), at_hand(folder)
        older.mesh("up", "--peers", "1", "--agents", str(PROGRAMS / "bills.py"), "--detach")
        with Client(address=socket_of(folder, "peer-1")) as client:
            acme = client.options(**terms)
            acme.call("pay", tokens=700)
            acme.call("rationed")
            waiting = acme.submit("rationed").id
            chain = client.board.post({"cases/1": 1}).id
            until(client.questions, "the chain's question")
            await_balance(client, 703, 40)
            before = client.budget("acme")
        older.stop("down")
        newer.mesh("up", "--detach")
        with Client(address=socket_of(folder, "peer-1")) as client:
            assert client.budget("acme") == before | {"counted": before["spent"]}
            running = client.options(**terms).submit("straddle", until=str(folder / "go"))
            await_balance(client, 1_703, 5_040)
            newer.mesh("upgrade", "finalize")
            await_balance(client, 1_703, 5_040)
            (folder / "go").touch()
            running.result(60)
            client.handle(waiting).cancel()
            client.options(principal="acme").call("pay", tokens=10_000)
            await_balance(client, 13_703, 0)
            assert client.budget("acme", reset=True)["counted"]["tokens"] == 3_703
            await_balance(client, 0, 0)
            client.answer(client.questions()[0]["id"], "yes")
            assert client.chain(chain).wait(60).spent["tokens"] == 17
