"""Clients list, show and delete actors, and find their turns."""

import pytest

from mesh.client import Refused
from mesh.runtime.local_server.data import actors as service
from mesh.testing import LocalMesh
from protocols.actors import administration
from tests.support.web.conversations import agent, chat, greet, sign_in, store


@pytest.fixture
def mesh():
    with LocalMesh(agents=agent) as made:
        yield made


def listed(client, kind="", limit=7):
    pages = [client.actors(kind, limit=limit)]
    while pages[-1].next is not None:
        pages.append(client.actors(kind, limit=limit, after=pages[-1].next))
    assert max(map(len, pages)) <= limit
    return [(row["actor"], row["key"]) for page in pages for row in page], pages[-1].unanswered


def test_pages_have_each_actor_once_and_in_order(mesh, monkeypatch):
    list(mesh.client.map(chat, [{"customer": each, "text": ""} for each in range(24)]))
    mesh.client.call(store, name="é", values={"a": ""})
    mesh.client.call(store, name="without memory", values={})
    customers = sorted(("support", str(each)) for each in range(24))
    assert listed(mesh.client) == ([*customers, ("supporter", "é")], [])
    monkeypatch.setattr(service, "SPARE_ACTORS", 1)
    assert listed(mesh.client, "support", 15) == (customers, [])
    with pytest.raises(ValueError, match="not a cursor"):
        mesh.client.actors(after="support")
    with pytest.raises(Refused, match="InvalidInput"):
        mesh.client.actors(limit=administration.PAGE_ACTORS + 1)


def test_internal_actors_are_hidden(mesh, monkeypatch):
    mesh.client.call(chat, customer=1, text="")
    mesh.client.call(store, name="a", values={"a": ""})
    monkeypatch.setattr(administration, "INTERNAL", "supporte")
    assert listed(mesh.client) == ([("support", "1")], [])
    assert mesh.client.actors("supporter") == []
    with pytest.raises(Refused, match="UnknownActor"):
        mesh.client.delete_actor("supporter", "a")


def test_partitions_without_a_majority_are_named_and_their_actors_are_not_unknown(mesh):
    mesh.client.call(chat, customer=1, text="")
    mesh.partition(["peer-1"], ["peer-2", "peer-3"])
    found, (missing,) = listed(mesh.client)
    assert (found, missing[:12]) == ([], "partitions 0")
    with pytest.raises(Refused, match="Unavailable"):
        mesh.client.delete_actor("support", 1)
    assert mesh.connect("peer-2").actor("support", 1)["bytes"]


def test_an_actor_shows_its_turns_and_is_not_deleted_until_all_have_ended(mesh, monkeypatch):
    monkeypatch.setattr(administration, "QUEUE_SHOWN", 2)
    client = mesh.client
    turns = [client.submit(chat, customer=1, text=each) for each in ("release", "hold", *"abc")]
    mesh.run(2)
    actor = client.actor("support", "1")
    assert (actor["busy"], actor["holder"], actor["released"]) == (True, turns[1].id, 1)
    assert (actor["queued"], actor["queue"]) == (3, [turns[2].id, turns[3].id])
    for turn in (turns[1], turns[0]):
        with pytest.raises(Refused, match="ActorBusy"):
            client.delete_actor("support", 1)
        client.send(turn.id, "go")
        mesh.run(2)
    actor = client.delete_actor("support", 1)
    assert actor["expires"] - actor["used"] == pytest.approx(30 * 86400)
    mesh.kill(client.task(turns[0].id)["custodian"])
    with pytest.raises(Refused, match="UnknownActor"):
        client.actor("support", 1)
    assert client.call(chat, customer=1, text="anew") == 1


def test_the_preview_masks_sensitive_values_and_leaves_out_large_ones(mesh):
    for text in (*"abcde", "x" * administration.SHOWN_BYTES):
        mesh.client.call(chat, customer=1, text=text)
    mesh.client.call(sign_in, customer=1, password="hunter2")
    messages, password, passwords = mesh.client.actor("support", 1)["memory"]
    assert (messages["length"], messages["tail"]) == (6, [*"bcde", "<4099 bytes>"])
    assert (password["value"], passwords["tail"]) == ("[sensitive]", ["[sensitive]"])


def test_the_preview_is_paged_by_names_and_by_bytes(mesh, monkeypatch):
    mesh.client.call(store, name="a", values={f"{each:02}": "123" for each in range(52)})
    assert mesh.client.actor("supporter", "a")["next"] == "49"
    rest = mesh.client.actor("supporter", "a", after="49")
    assert ([each["name"] for each in rest["memory"]], rest["next"]) == (["50", "51"], None)
    monkeypatch.setattr(administration, "SCANNED_BYTES", 8)
    assert mesh.client.actor("supporter", "a")["next"] == "01"


def test_turns_are_found_by_actor_and_by_key_and_can_be_erased(mesh):
    client = mesh.client
    mine, other = (client.options(key="m").submit(chat, customer=n, text="") for n in (1, 2))
    caller = client.submit(greet, customer=1)
    caller.result()
    (child,) = client.why(caller.id)["children"]
    called = client.task(child)["stands_for"]
    assert client.task(called)["actor"] == {"type": "support", "key": "1"}
    for seconds in (0, 120):
        mesh.run(seconds)
        assert {row["task"] for row in client.tasks(actor=("support", 1))} == {called, mine.id}
        assert {row["task"] for row in client.tasks(key="m")} == {mine.id, other.id}
        assert [row["task"] for row in client.tasks(key="m", actor=("support", 2))] == [other.id]
    for turn in (called, mine.id):
        client.erase(turn)
    assert client.tasks(actor=("support", 1)) == []
