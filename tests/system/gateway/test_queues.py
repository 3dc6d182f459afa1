"""Queues over HTTP."""

from concurrent.futures import ThreadPoolExecutor

from tests.system.gateway.events import ASYNC, refusal


def test_a_taker_waits_for_work_and_only_it_can_report(connect, mint, operator):
    operator.add_queue("triage", takers="triager-*", output_schema={"type": "string"})
    al, bo, caller = (connect(mint(name)) for name in ("triager-al", "triager-bo", "reporter"))
    wanted, key = {"queue": "triage", "taker": "one"}, {"idempotency-key": "k7"}
    assert refusal(caller.post("/v1/work/take", json=wanted)) == (403, "Forbidden")
    assert al.post("/v1/work/take", json=wanted).json() == {"work": None}
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(al.post, "/v1/work/take", json=wanted | {"wait": 20}, headers=key)
        first = caller.post("/v1/skills/triage", json={"n": 1}, headers=ASYNC).json()["task"]
        work = waiting.result().json()["work"]
    assert (work["task"], work["input"], work["taker"]) == (first, {"n": 1}, "triager-al/one")
    assert al.post("/v1/work/take", json=wanted, headers=key).json()["work"] == work
    caller.post("/v1/skills/triage", json={"n": 2}, params={"after": first}, headers=ASYNC)
    counts = bo.get("/v1/work/queues/triage").json()["counts"]
    assert counts == {"ready": 0, "blocked": 1, "held": 1}

    own = {"ticket": work["ticket"]}
    for action in ("renew", "finish", "fail", "give-back"):
        assert refusal(bo.post(f"/v1/work/{action}", json=own)) == (404, "UnknownTicket")
    assert al.post("/v1/work/renew", json=own | {"lease": 60}).json()["state"] == "held"
    assert refusal(al.post("/v1/work/finish", json=own | {"result": 1})) == (422, "InvalidOutput")
    assert al.post("/v1/work/finish", json=own | {"result": "a bug"}).json()["state"] == "done"
    assert refusal(al.post("/v1/work/give-back", json=own)) == (409, "TicketVoid")
    assert caller.get(f"/v1/tasks/{first}/result").json()["result"] == "a bug"

    own = {"ticket": bo.post("/v1/work/take", json=wanted | {"wait": 20}).json()["work"]["ticket"]}
    failed = bo.post("/v1/work/fail", json=own | {"error": "a duplicate", "retry": False})
    assert failed.json()["state"] == "failed"
