"""A caller scores a result over HTTP."""

from tests.system.gateway.events import ASYNC, refusal


def test_a_caller_scores_its_result_and_corrects_that(http, operator):
    task = http.post("/v1/skills/add", json={"a": 1, "b": 2}, headers=ASYNC).json()["task"]
    assert operator.handle(task).result() == 3
    told = [http.post("/v1/feedback", json={"task": task, "score": it}).json() for it in (0, 1)]
    assert [(each["score"], each["previous"]) for each in told] == [(0, None), (1, 0)]
    assert [each["score"] for each in operator.why(task)["feedback"]] == [1]
    for body in ({"score": 1}, {"task": task, "score": 2}):
        assert refusal(http.post("/v1/feedback", json=body)) == (422, "InvalidInput")
