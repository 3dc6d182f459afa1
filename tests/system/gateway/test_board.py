"""The blackboard over HTTP, and through the remote client."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from mesh.client import Client, Refused
from tests.system.gateway.events import refusal

ENTRIES = "/v1/board/entries"


@pytest.fixture
def under(connect, mint):
    return lambda prefix: connect(mint(board_read=prefix, board_write=prefix))


def test_entries_are_written_listed_searched_and_deleted(under, operator):
    http = under("docs/")
    operator.board.put("secret/a", {"text": "refund", "n": 1}, embedding=[1, 0])
    for n, name in enumerate(("a", "é b/c")):
        body = {"value": {"text": "refund", "n": n}, "embedding": [1, n], "ttl": 600}
        assert http.put(f"{ENTRIES}/docs/{name}", json=body).json() == {"replicated": False}
    assert http.get(f"{ENTRIES}/docs/é b/c").json()["embedding"] == [1, 1]
    page = http.get(ENTRIES, params={"limit": 1}).json()
    page = http.get(ENTRIES, params={"after": page["next"]}).json()
    assert ([each["key"] for each in page["entries"]], page["next"]) == (["docs/é b/c"], None)
    query = {"vector": [1, 0], "text": "refund", "where": {"n": 1}}
    found = http.post("/v1/board/search", json=query).json()["results"]
    assert [each["key"] for each in found] == ["docs/é b/c"]
    assert http.post("/v1/board/search", json={"where": {"$no": 1}}).status_code == 422
    http.delete(f"{ENTRIES}/docs/a").raise_for_status()
    assert refusal(http.get(f"{ENTRIES}/docs/a")) == (404, "NotFound")
    assert refusal(http.get(f"{ENTRIES}/secret/a")) == (403, "Forbidden")


def test_many_entries_are_paged_filtered_and_deleted(under, connect, mint):
    http = under("many/")
    for n in range(3):
        http.put(f"{ENTRIES}/many/{n}", json={"value": {"n": [n]}, "embedding": [1, n]})
    http.put(f"{ENTRIES}/many/2", json={"value": {"n": [2, 9]}, "keep_embedding": True})
    post = {"entries": {"many/2": {"n": [2, 9]}}}
    assert refusal(http.post("/v1/chains", json=post))[1] == "BadValue"
    assert http.post("/v1/chains", json=post | {"keep_embedding": True}).status_code == 202
    found = http.post("/v1/board/search", json={"vector": [1, 0], "offset": 2}).json()
    assert [each["value"] for each in found["results"]] == [{"n": [2, 9]}]
    page = http.get(ENTRIES, params={"where": '{"n": 9}', "limit": 2}).json()
    assert page == {"entries": [], "next": "many/1"}
    for where in ("n=9", '{"n": 1, "n": 9}'):
        assert http.get(ENTRIES, params={"where": where}).status_code == 422
    wider = connect(mint(board_read=["default/", "many/"]))
    assert "'many/'" in wider.get(ENTRIES, params={"prefix": "many"}).json()["hint"]
    assert "hint" in wider.post("/v1/board/search", json={"where": {}, "prefix": "many"}).json()
    body = {"prefix": "many/", "where": {"$or": [{"n": 0}, {"n": 9}]}}
    assert refusal(wider.post("/v1/board/delete", json=body)) == (403, "Forbidden")
    assert http.post("/v1/board/delete", json={}).status_code == 422
    assert http.post("/v1/board/delete", json=body).json() == {"deleted": 2}
    assert [each["key"] for each in http.get(ENTRIES).json()["entries"]] == ["many/1"]


def test_a_repeated_request_counts_once_for_each_caller(under):
    edits = [
        {"action": "increment", "key": "sums/n", "by": 2},
        {"action": "append", "key": "sums/log", "value": None},
        {"action": "set", "key": "sums/map", "field": "a", "value": 1},
    ]
    for http in (under("sums/"), under("sums/")) * 2:
        http.post("/v1/board/edits", json={"edits": edits}, headers={"idempotency-key": "1"})
    values = [each["value"] for each in http.get(ENTRIES).json()["entries"]]
    assert values == [[None, None], {"a": 1}, 4]
    assert refusal(http.put(f"{ENTRIES}/sums/n", json={"value": 1})) == (409, "WrongType")


@pytest.mark.parametrize(
    ("edit", "status"),
    [
        ({"action": "put"}, 422),
        ({"action": "increment", "value": 5}, 422),
        ({"action": "increment", "by": 2**63}, 422),
        ({"action": "deposit", "amount": 1e308}, 422),
        ({"action": "put", "value": 1, "ttl": 1e308}, 422),
        ({"action": "put", "value": 1, "embedding": [1e308]}, 422),
        ({"action": "put", "value": "x" * 50_000}, 413),
        ({"action": "delete", "key": "other/a"}, 403),
    ],
)
def test_one_bad_edit_refuses_them_all(under, edit, status):
    http, edits = under("bad/"), [{"action": "increment", "key": "bad/a"}, {"key": "bad/b"} | edit]
    assert http.post("/v1/board/edits", json={"edits": edits}).status_code == status
    assert http.get(ENTRIES).json()["entries"] == []


def test_a_request_waits_for_a_change_that_it_may_see(under, operator):
    http = under("news/")
    query = {"since": http.get("/v1/board/changes").json()["cursor"], "wait": 20}
    assert http.get("/v1/board/status").json()["state"] in ("current", "catching-up")
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(http.get, "/v1/board/changes", params=query)
        operator.board.put("secret/b", 1)
        operator.board.put("news/a", 2)
    assert [each["entry"]["value"] for each in waiting.result().json()["changes"]] == [2]
    assert refusal(http.get("/v1/board/changes?since=x")) == (422, "BadCursor")


def test_the_remote_client_has_the_same_rights(gateway, mint):
    with Client(url=gateway.url, token=mint(board_read="far/", board_write="far/")) as client:
        client.board.put("far/a", "refund")
        assert [each.key for each in client.board.search(text="refund")] == ["far/a"]
        assert client.grant.board_write == ("far/",)
        with pytest.raises(Refused, match="may write under far/"):
            client.board.put("near/a", 1)
