"""Locks and votes over HTTP."""

import base64
from concurrent.futures import ThreadPoolExecutor

from tests.system.gateway.events import refusal


def test_a_lock_has_one_holder_until_that_one_releases_it(connect, mint):
    al, bo = (connect(mint(name, locks="repo/")) for name in ("al", "bo"))
    wanted = {"name": "repo/src/a.py", "ttl": 600}
    lock = al.post("/v1/locks/acquire", json=wanted | {"holder": "editor"}).json()
    own = {"name": lock["name"], "fence": lock["fence"]}
    held = bo.get("/v1/locks/held/repo/src/a.py").json()
    assert (held["holder"], held["fence"]) == ("token:al/editor", lock["fence"])
    assert refusal(bo.post("/v1/locks/acquire", json=wanted)) == (409, "LockHeld")
    for action in ("renew", "release"):
        assert refusal(bo.post(f"/v1/locks/{action}", json=own)) == (403, "Forbidden")
    assert al.post("/v1/locks/renew", json=own | {"ttl": 3600}).json()["expires_in"] > 600
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(bo.post, "/v1/locks/acquire", json=wanted | {"wait": 20})
        assert al.post("/v1/locks/release", json=own).json()["released"]
        assert waiting.result().json()["fence"] > lock["fence"]
    assert not al.post("/v1/locks/release", json=own).json()["released"]
    assert refusal(al.post("/v1/locks/renew", json=own)) == (409, "LockLost")


def test_a_vote_returns_its_choice_and_its_certificate(connect, mint):
    voter = connect(mint(votes="add"))
    wanted = {"skill": "add", "input": {"a": 1, "b": 2}}
    told = voter.post("/v1/votes", json=wanted).json()
    assert told["relies_on"] == []
    assert (told["status"], told["choice"], len(told["votes"])) == ("certified", 3, 1)
    assert voter.post("/v1/votes", json=wanted | {"independent": False}).json()["leading"] == 3
    on_field = voter.post("/v1/votes", json=wanted | {"on": "sum"}).json()
    assert "on the field 'sum'" in on_field["why"]
    assert (on_field["votes"][0]["whole"], bool(told["votes"][0]["agent"])) == (3, True)
    assert base64.b64decode(told["certificate"])
    assert refusal(voter.post("/v1/votes", json=wanted | {"rule": "x"})) == (422, "InvalidBallot")
    assert refusal(voter.post("/v1/votes", json={"skill": "charge"})) == (403, "Forbidden")
