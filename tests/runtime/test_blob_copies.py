"""What happens when a lasting copy of a blob cannot be made at once."""

from types import SimpleNamespace

import pytest
import trio

from mesh.runtime.blob_copies import (
    COPIES_LIMIT,
    DROPS_REMEMBERED,
    MEMBER_REQUESTS_LIMIT,
    BlobCopies,
)
from protocols.blobs.blobs import Blobs
from protocols.blobs.commands import KeepBlob, RemoveBlob
from protocols.blobs.messages import CopyMessageReceived, DropCopy, TakeCopy
from protocols.blobs.naming import hashes_of, name_of
from protocols.blobs.parameters import BlobParameters
from protocols.blobs.records import HeldBlob
from protocols.effects import Persist, Send
from protocols.errors import Refused
from protocols.machine import Now
from protocols.versions import FIRST_VERSION, NEWEST_VERSION, ActiveVersion

HASHES, HOLDER = hashes_of(b"abcd"), "put/ada"
BLOB = name_of(4, HASHES)


class Peer:
    """A peer whose fetches take ten seconds. Only the one named gateway may not hold replicas."""

    def __init__(self, peers, nursery, name, quota=8, is_temporary=False):
        self.peers, self.name, self.effects, self.is_deaf = peers, name, [], False
        self.blobs = Blobs(name, BlobParameters(quota_bytes=quota))
        self.peer, self.state, self.version = name, "alive", ActiveVersion(NEWEST_VERSION)
        self.for_good = False
        gossip = SimpleNamespace(
            record_of=peers.get,
            members=lambda: [each for each in peers.values() if each is not self],
            alive=lambda: [each.peer for each in gossip.members() if each.state == "alive"],
            may_hold_replicas=lambda peer: peer != b"gateway",
        )
        core = SimpleNamespace(peer=name, blobs=self.blobs, gossip=gossip, version=self.version)
        self.copies = BlobCopies(core, self, self.fetch, nursery.start_soon, is_temporary)
        peers[name] = self

    async def fetch(self, blob, sources):
        await trio.sleep(10)
        self.submit(KeepBlob(0, BLOB, 4, HASHES))

    def submit(self, command):
        for effect in self.blobs.submit(command, Now(0, 0)):
            self.effects.append(effect)
            if isinstance(effect, Send) and not self.peers[effect.to].is_deaf:
                self.peers[effect.to].copies.notify(CopyMessageReceived(self.name, effect.message))


@pytest.fixture
def gateway(nursery):
    peer = Peer({}, nursery, b"gateway", is_temporary=True)
    peer.submit(KeepBlob(0, BLOB, 4, HASHES, HOLDER))
    return peer


@pytest.mark.parametrize("silent", [0, 1])
async def test_a_peer_that_answers_syncs_a_copy_for_the_same_holder(
    autojump_clock, gateway, nursery, silent
):
    others = [Peer(gateway.peers, nursery, name) for name in (b"a", b"b")]
    others.pop(silent).is_deaf = True
    await gateway.copies.secure_upload(BLOB, HOLDER)
    assert Persist(HeldBlob(BLOB, HOLDER), True) in others[0].effects


@pytest.mark.parametrize(
    ("other", "why"), [({"quota": 7}, "50% of its quota"), ({"is_temporary": True}, "temporary")]
)
async def test_an_upload_without_a_copy_is_refused(autojump_clock, gateway, nursery, other, why):
    Peer(gateway.peers, nursery, b"a", **other)
    with pytest.raises(Refused, match=why):
        await gateway.copies.secure_upload(BLOB, HOLDER)


async def test_an_upload_that_a_removal_overtakes_says_so(autojump_clock, gateway):
    gateway.submit(RemoveBlob(BLOB, HOLDER))
    with pytest.raises(Refused, match="OutcomeUnknown: another request removed"):
        await gateway.copies.secure_upload(BLOB, HOLDER)


async def test_a_peer_that_is_drained_during_its_fetch_confirms_nothing(
    autojump_clock, gateway, nursery
):
    other = Peer(gateway.peers, nursery, b"a")
    other.copies.notify(CopyMessageReceived(gateway.name, TakeCopy(1, BLOB, HOLDER)))
    await trio.sleep(5)
    await other.copies.hand_over(lambda: False)
    await trio.sleep(60)
    assert "temporary" in other.effects[-1].message.error


async def test_one_member_cannot_take_all_transfers(autojump_clock, gateway, nursery):
    other = Peer(gateway.peers, nursery, b"a")
    greedy = Peer(gateway.peers, nursery, b"b", is_temporary=True)
    for number in range(MEMBER_REQUESTS_LIMIT + 1):
        other.copies.notify(CopyMessageReceived(greedy.name, TakeCopy(number, BLOB, "put")))
    assert [each.message.id for each in other.effects] == [MEMBER_REQUESTS_LIMIT]
    await trio.sleep(1)
    await gateway.copies.secure_upload(BLOB, HOLDER)
    sent = [each for each in other.effects if isinstance(each, Send) and each.to == gateway.name]
    assert not any(each.message.error for each in sent)
    assert list(other.blobs.holders(BLOB)) == [HOLDER], "abandoned requests keep nothing"


async def test_copies_over_the_limit_are_refused(autojump_clock, gateway, nursery):
    other = Peer(gateway.peers, nursery, b"a")
    for number in range(COPIES_LIMIT + 1):
        sender = Peer(gateway.peers, nursery, bytes([number]))
        other.copies.notify(CopyMessageReceived(sender.name, TakeCopy(1, BLOB, HOLDER)))
    await trio.sleep(9)
    assert [each.message.error for each in other.effects] == ["it is busy with other copies"]


@pytest.mark.parametrize("end", ["a peer joins", "the blob is removed", "it is the last peer"])
async def test_a_hand_over_says_why_it_waits_until(autojump_clock, gateway, nursery, end):
    is_last = trio.Event()
    nursery.start_soon(gateway.copies.hand_over, is_last.is_set)
    await trio.sleep(60)
    assert BLOB.hex() in gateway.copies.obstacle
    if end == "a peer joins":
        Peer(gateway.peers, nursery, b"a")
    elif end == "the blob is removed":
        gateway.submit(RemoveBlob(BLOB, HOLDER))
    else:
        is_last.set()
    await trio.sleep(60)
    assert gateway.copies.obstacle == ""


async def test_a_hand_over_gives_up_only_when_every_peer_refuses(autojump_clock, gateway, nursery):
    _, silent = (Peer(gateway.peers, nursery, name, quota=7) for name in (b"a", b"b"))
    silent.is_deaf = True
    nursery.start_soon(gateway.copies.hand_over, lambda: False)
    await trio.sleep(100)
    assert gateway.copies.stage == "refused"
    silent.is_deaf = False
    await trio.sleep(100)
    assert gateway.copies.stage == ""
    assert gateway.copies.left_behind == 1


@pytest.fixture
def keeper(gateway, nursery):
    peer = Peer(gateway.peers, nursery, b"a")
    peer.submit(KeepBlob(0, BLOB, 4, HASHES, HOLDER))
    return peer


async def test_any_gateway_removes_an_upload_everywhere_but_no_other_upload(
    autojump_clock, gateway, keeper, nursery
):
    other = Peer(gateway.peers, nursery, b"b", is_temporary=True)
    for holder in ("put", "put/bob"):
        keeper.submit(KeepBlob(0, BLOB, 4, HASHES, holder))
    assert not await keeper.copies.remove_elsewhere(BLOB, HOLDER)
    assert await other.copies.remove_elsewhere(BLOB, HOLDER)
    assert not await other.copies.remove_elsewhere(BLOB, HOLDER)
    keeper.copies.notify(CopyMessageReceived(other.name, DropCopy(1, BLOB, "put")))
    assert list(keeper.blobs.holders(BLOB)) == ["put", "put/bob"]
    assert not gateway.blobs.has(BLOB)


@pytest.mark.parametrize("state", ["alive", "dead", "left"])
async def test_a_removal_fails_only_while_the_copy_may_be_at_an_absent_peer(
    autojump_clock, gateway, keeper, nursery, state
):
    for peer in (keeper, Peer(gateway.peers, nursery, b"b")):
        peer.is_deaf, peer.state = True, state
    with pytest.raises(Refused, match="try again"):
        await gateway.copies.remove_elsewhere(BLOB, HOLDER)
    keeper.is_deaf, keeper.state = False, "alive"
    assert await gateway.copies.remove_elsewhere(BLOB, HOLDER)
    assert not keeper.blobs.has(BLOB)


async def test_a_removal_whose_reply_is_lost_has_an_unknown_outcome(
    autojump_clock, gateway, keeper
):
    submit = keeper.submit

    def lose_replies_once_removed(command):
        gateway.is_deaf |= isinstance(command, RemoveBlob)
        submit(command)

    keeper.submit = lose_replies_once_removed
    with pytest.raises(Refused, match="OutcomeUnknown"):
        await gateway.copies.remove_elsewhere(BLOB, HOLDER)
    assert not keeper.blobs.has(BLOB)


async def test_a_removal_does_not_wait_for_a_drained_peer(gateway, nursery):
    drained = Peer(gateway.peers, nursery, b"a")
    drained.state, drained.for_good = "left", True
    assert not await gateway.copies.remove_elsewhere(BLOB, HOLDER)


async def test_a_late_repetition_of_a_removal_spares_the_next_upload(gateway, keeper):
    def is_spared(number):
        keeper.submit(KeepBlob(0, BLOB, 4, HASHES, HOLDER))
        keeper.copies.notify(CopyMessageReceived(gateway.name, DropCopy(number, BLOB, HOLDER)))
        return keeper.blobs.has(BLOB)

    assert not any(map(is_spared, range(DROPS_REMEMBERED + 1)))
    assert (is_spared(1), is_spared(0)) == (True, False)


async def test_a_repetition_of_a_removal_that_found_nothing_spares_the_next_upload(gateway, keeper):
    removal = CopyMessageReceived(gateway.name, DropCopy(1, BLOB, HOLDER))
    keeper.submit(RemoveBlob(BLOB, HOLDER))
    keeper.copies.notify(removal)
    keeper.submit(KeepBlob(0, BLOB, 4, HASHES, HOLDER))
    keeper.copies.notify(removal)
    assert keeper.blobs.has(BLOB)


async def test_a_removal_stays_local_until_the_upgrade_is_finalised(gateway, keeper):
    gateway.version.number = FIRST_VERSION
    assert not await gateway.copies.remove_elsewhere(BLOB, HOLDER)
    assert keeper.blobs.has(BLOB)
