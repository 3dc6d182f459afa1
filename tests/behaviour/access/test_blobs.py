"""Knowing the name of a blob is not enough to read it."""

from contextlib import contextmanager
from unittest import mock

import msgspec

from mesh.runtime.access import blobs
from protocols.errors import Refused
from protocols.tasks.handlers import blob_readers
from tests.behaviour.access.refusals import kind, refusal


def test_uploads_and_results_can_be_read_at_any_peer_by_their_owner_only(alice, bob, connect):
    put, elsewhere = alice.blobs.put(b"mine"), connect("alice", "peer-3")
    made = elsewhere.call("shout", text=put)
    assert (elsewhere.blobs.get(put), alice.blobs.get(made)) == (b"mine", b"MINE")
    run = bob.submit("listen")
    for act in (
        bob.blobs.get,
        bob.blobs.rm,
        lambda name: bob.ask("blob.read", {"blob": name}),
        lambda name: bob.call("shout", text={"blob": name.upper()}),
        lambda name: bob.send(run.id, "go", [{"blob": name}]),
    ):
        names = (put.blob, made["blob"], "0" * 64)
        assert len({str(refusal(act, name)).replace(name, "") for name in names}) == 1
    bob.why(bob.options(tags={"blob": put.blob}).submit("echo").id)
    assert (kind(bob.blobs.get, put), bob.blobs.ls().blobs) == ("NoHolder", [])


def test_a_reference_is_found_however_it_is_encoded():
    for key in (b"\xa4", b"\xd9\x04", b"\xda\0\x04", b"\xdb\0\0\0\x04"):
        for text in (b"\xd9\x40", b"\xda\0\x40", b"\xdb\0\0\0\x40"):
            raw = msgspec.Raw(b"\x81" + key + b"blob" + text + b"a" * 64)
            assert blobs.references_in([raw]) == [msgspec.msgpack.decode(raw)["blob"]]


def test_equal_bytes_stay_until_each_owner_or_an_operator_removes_them(mesh, alice, bob):
    put = alice.blobs.put(b"same")
    assert bob.blobs.rm(bob.blobs.put(b"same"))
    assert (alice.blobs.get(put), kind(bob.blobs.get, put)) == (b"same", "NoHolder")
    assert mesh.connect("peer-2").blobs.rm(put)


@contextmanager
def leader_lost_at(failing):
    ask = blobs._ask_leader  # noqa: SLF001  the fault falls between two steps of one request

    async def ask_or_fail(caller, action, names):
        if action == failing:
            raise Refused("Unavailable", "the partition has no leader")
        return await ask(caller, action, names)

    with mock.patch.object(blobs, "_ask_leader", ask_or_fail):
        yield


def test_an_upload_that_fails_half_way_says_so_and_can_be_repeated(alice, connect):
    with leader_lost_at("allow"):
        assert refusal(alice.blobs.put, b"mine").outcome_unknown
    assert connect("alice", "peer-3").blobs.get(alice.blobs.put(b"mine")) == b"mine"


def test_a_removal_without_a_leader_has_no_effect_and_can_be_repeated(alice, connect):
    put, elsewhere = alice.blobs.put(b"mine"), connect("alice", "peer-3")
    with leader_lost_at("forget"):
        assert not refusal(alice.blobs.rm, put).outcome_unknown
    assert elsewhere.blobs.get(put) == b"mine"
    assert alice.blobs.rm(put)
    assert kind(elsewhere.blobs.get, put) == "NoHolder"


def test_a_refused_removal_leaves_access_as_it_was_or_says_otherwise(alice, connect):
    put, elsewhere = alice.blobs.put(b"mine"), connect("alice", "peer-3")
    assert kind(elsewhere.blobs.rm, put) == "UnknownBlob"
    assert elsewhere.blobs.get(put) == b"mine"
    with leader_lost_at("allow"):
        assert refusal(elsewhere.blobs.rm, put).outcome_unknown


def test_callers_leave_room_for_each_other_and_for_local_users(mesh, alice, bob, monkeypatch):
    local = mesh.connect("peer-2")
    five = 5 / local.blobs.ls().quota
    alice.blobs.put(b"1234")
    for name, limit, client in (
        ("SHARE", five, alice),
        ("BLOBS_LIMIT", 1, alice),
        ("ALL_SHARE", five, bob),
        ("ALL_BLOBS_LIMIT", 1, bob),
    ):
        with monkeypatch.context() as patch:
            patch.setattr(blobs, name, limit)
            assert kind(client.blobs.put, b"56") == "QuotaExceeded"
            assert (bob if client is alice else local).blobs.put(name[:1].encode())
            for row in bob.blobs.ls().blobs:
                bob.blobs.rm(row.blob)
    many = [{"blob": "0" * 64}] * (blobs.REFERENCES_LIMIT + 1)
    assert kind(alice.call, "echo", value=many) == "TooLarge"


def test_unfinished_uploads_are_private_and_few(mesh, alice, bob, monkeypatch):
    monkeypatch.setattr(blobs, "ALL_UPLOADS_LIMIT", blobs.UPLOADS_LIMIT + 1)
    piece = {"upload": 0, "offset": 0, "data": b"x", "size": 0, "last": False}
    begun = [alice.ask("blob.put", piece) for _ in range(blobs.UPLOADS_LIMIT)]
    assert kind(alice.ask, "blob.put", piece) == "Busy"
    assert kind(bob.ask, "blob.put", piece | begun[0]) == "UnknownUpload"
    bob.ask("blob.put", piece)
    assert kind(bob.ask, "blob.put", piece) == "Busy"
    mesh.run(70)
    assert alice.blobs.put(bytes(1_500_000)).size == 1_500_000


def test_only_the_newest_blobs_are_remembered_until_a_result_is_read_again(alice, monkeypatch):
    monkeypatch.setattr(blob_readers, "READABLE_LIMIT", 2)
    run = alice.submit("shout", text=alice.blobs.put(b"a"))
    made = run.result()
    for content in (b"b", b"c"):
        alice.blobs.put(content)
    assert kind(alice.blobs.get, made) == "NoHolder"
    assert alice.blobs.get(alice.task(run.id)["result"]) == b"A"


def test_two_texts_in_a_result_are_not_a_reference(alice, bob):
    put = alice.blobs.put(b"mine")
    bob.call("note", customer="bob", text="blob")
    run = bob.submit("note", customer="bob", text=put.blob)
    assert run.result() == bob.task(run.id)["result"] == ["blob", put.blob]
    assert bob.ask("outcome", {"task": run.id})["state"] == "done"
    assert kind(bob.blobs.get, put) == "NoHolder"
