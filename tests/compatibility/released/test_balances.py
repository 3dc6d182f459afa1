"""The balances and open reservations of effe9f6c become the ledger's exactly."""

import pytest

from mesh import Client
from tests.support.processes.rig import until
from tests.support.releases.release import FIFTH, PROGRAMS, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


def await_balance(client, spent, reserved):
    def balance():
        told = client.budget("acme")
        return told["spent"]["tokens"], told["reserved"]["tokens"]

    until(lambda: balance() == (spent, reserved), f"{spent} spent and {reserved} reserved")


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
