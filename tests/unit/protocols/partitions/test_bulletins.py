"""Routes and troubles in a mesh that forwards, where a peer has only two neighbours."""

import pytest
from msgspec.structs import replace

from protocols.errors import Refused
from protocols.partitions import messages
from protocols.partitions.bulletins import DOMAIN, PARKED_LIMIT
from protocols.partitions.commands import Evacuate, Recover, RequestReports, SpaceMeasured
from protocols.partitions.events import Evacuated, LeaderReported
from protocols.partitions.messages import Bulletin, Edition, SignedBulletin
from protocols.signals import DEAD, SLOW_DISK, MemberDown, TroubleNoted
from protocols.wire import encode
from tests.support.protocols.gossip_mesh import HashKeyring
from tests.support.protocols.partition_cluster import ForwardingCluster, id_of, name_of

NAMES = "abcdefghijklmnop"


@pytest.fixture
def cluster():
    made = ForwardingCluster(NAMES)
    made.run(30)
    made.sent.clear()
    return made


def outsiders(cluster):
    return [name for name in NAMES if name not in cluster.voters()]


def signed(author, bulletin, boot=1, serial=10**9, signer=None):
    edition = Edition(id_of(author), boot, serial)
    body = bulletin if isinstance(bulletin, bytes) else encode(bulletin)
    signature = HashKeyring(id_of(signer or author)).sign(DOMAIN, encode((edition, body)))
    return SignedBulletin(edition, body, signature)


def troubled(cluster, name):
    return {it.name for it in cluster.running() if it.machine.troubles.of(id_of(name))}


def all_know_the_route(cluster):
    return all(peer.machine.route(0) == cluster.route() for peer in cluster.running())


def test_an_idle_peer_sends_only_to_its_neighbours_and_its_fellow_replicas(cluster):
    assert all_know_the_route(cluster)
    cluster.run(120)
    for sender, receiver, message in cluster.sent:
        if not {sender, receiver} <= set(cluster.voters()):
            assert id_of(receiver) in cluster.overlays[sender].neighbours()
            assert isinstance(message, messages.BulletinDigest)


def test_a_new_route_reaches_all_at_once_although_its_old_leader_was_in_the_tree(cluster):
    old = cluster.leader()
    cluster.kill(old, reason=None)
    cluster.until(cluster.leader)
    cluster.run(0.5)
    assert all_know_the_route(cluster)


def test_a_bulletin_reaches_a_peer_about_once(cluster):
    cluster.submit("h", TroubleNoted(SLOW_DISK, "slow"))
    cluster.run(60)
    assert troubled(cluster, "h") == set(NAMES)
    assert sum(isinstance(each[2], SignedBulletin) for each in cluster.sent) == len(NAMES) - 1


def test_digests_repair_what_was_lost_for_long(cluster):
    cluster.isolate("k")
    cluster.submit("h", TroubleNoted(SLOW_DISK, "slow"))
    cluster.run(10)
    assert troubled(cluster, "h") == set(NAMES) - {"k"}
    cluster.heal()
    cluster.run(6)
    assert troubled(cluster, "h") == set(NAMES)


def test_a_stranger_helps_a_peer_whose_neighbours_pass_nothing_on(cluster):
    cluster.drops = lambda sender, receiver, _: receiver == "k" and sender in "jl"
    cluster.overlays["k"].stranger = id_of("c")
    cluster.submit("h", TroubleNoted(SLOW_DISK, "slow"))
    cluster.run(61)
    assert "k" in troubled(cluster, "h")


@pytest.mark.parametrize("end", ["ended", "killed", "restarted"])
def test_a_trouble_stands_until_it_ends_or_its_peer_does(cluster, end):
    cluster.submit("h", TroubleNoted(SLOW_DISK, "slow"))
    cluster.run(1)
    if end == "ended":
        cluster.submit("h", TroubleNoted(SLOW_DISK, ""))
    else:
        cluster.kill("h", DEAD if end == "killed" else None)
    if end == "restarted":
        cluster.start("h")
    cluster.run(1)
    assert not troubled(cluster, "h")
    cluster.run(20)
    assert not troubled(cluster, "h")


def test_a_trouble_that_is_reworded_all_the_time_spreads_once_in_five_seconds(cluster):
    for number in range(100):
        cluster.submit("h", TroubleNoted(SLOW_DISK, f"a sync took {number} ms"))
        cluster.run(0.2)
    editions = {each[2].edition for each in cluster.sent if isinstance(each[2], SignedBulletin)}
    assert len(editions) <= 6
    cluster.run(6)
    assert cluster["a"].machine.troubles.of(id_of("h")) == {SLOW_DISK: "a sync took 99 ms"}


def test_only_its_leader_hears_every_measurement_of_a_short_disk(cluster):
    follower, outsider = cluster.followers()[0], outsiders(cluster)[0]
    for used in (81, 82, 83):
        cluster.submit(follower, SpaceMeasured(used, 100, True))
        cluster.run(6)
    assert cluster[cluster.leader()].machine.space.scarce[id_of(follower)].used_bytes == 83
    assert cluster[outsider].machine.space.scarce[id_of(follower)].used_bytes == 81
    cluster.submit(follower, SpaceMeasured(10, 100, True))
    cluster.run(1)
    assert not any(peer.machine.space.scarce for peer in cluster.running())


@pytest.mark.parametrize(
    "forged",
    [signed("h", Bulletin(troubles=(("a", "b"),)), signer="b"), signed("h", b"\xc1")],
    ids=["signature", "body"],
)
def test_a_forged_bulletin_is_blamed_on_its_link_and_goes_no_further(cluster, forged):
    cluster.receive("c", "b", forged)
    cluster.run(10)
    assert [name for name, _ in cluster.blames] == ["b"]
    assert not any(isinstance(each[2], SignedBulletin) for each in cluster.sent)


@pytest.mark.parametrize("has_right", [True, False])
def test_nobody_takes_a_route_that_its_author_cannot_lead(cluster, has_right):
    liar, route = outsiders(cluster)[0], cluster.route()
    founding = cluster.founding()
    lie = replace(route, term=99)
    if not has_right:
        cluster.without_right.add(id_of(liar))
        lie = replace(lie, leader=id_of(liar) + bytes(8))
    victim = outsiders(cluster)[3]
    cluster.receive(victim, liar, signed(liar, Bulletin(messages.Announcement(founding, (lie,)))))
    cluster.run(0.5)
    assert all(peer.machine.route(0) == route for peer in cluster.running())
    assert {name for name, _ in cluster.blames} == {liar}


def test_a_bulletin_of_an_earlier_boot_cannot_be_replayed(cluster):
    cluster.kill("h")
    cluster.start("h")
    cluster.receive("c", "b", signed("h", Bulletin(troubles=(("a", "b"),)), boot=1))
    cluster.run(10)
    assert not troubled(cluster, "h")


def test_a_peer_replaces_a_bulletin_from_a_later_copy_of_its_disk(cluster):
    cluster.receive("c", "b", signed("h", Bulletin(troubles=(("a", "b"),))))
    cluster.run(0.1)
    assert "g" in troubled(cluster, "h")
    cluster.run(10)
    assert not troubled(cluster, "h")


def test_a_bulletin_waits_for_the_record_of_its_author(cluster):
    cluster.submit("c", MemberDown(id_of("h"), "h", 0, DEAD))
    cluster.submit("h", TroubleNoted(SLOW_DISK, "slow"))
    cluster.run(1)
    assert "c" not in troubled(cluster, "h")
    cluster.submit("c", cluster["h"].up())
    assert "c" in troubled(cluster, "h")


def test_bulletins_of_invented_peers_fill_no_memory_and_go_no_further(cluster):
    for number in range(2 * PARKED_LIMIT):
        cluster.receive("c", "b", signed(f"nobody {number}", Bulletin()))
    cluster.run(10)
    assert not any(isinstance(each[2], SignedBulletin) for each in cluster.sent)


def test_a_flood_of_questions_gets_one_answer(cluster):
    for _ in range(50):
        cluster.receive("c", "b", messages.BulletinDigest(bytes(16)))
        cluster.receive("c", "b", messages.BulletinList((), is_final=True))
    kinds = [type(each[2]) for each in cluster.sent]
    assert kinds == [messages.BulletinList, SignedBulletin]


def test_a_partition_is_not_recovered_while_its_leaders_bulletin_stands(cluster):
    outsider = outsiders(cluster)[0]
    cluster.run(300)
    with pytest.raises(Refused, match="may have a leader"):
        cluster.submit(outsider, Recover(0, is_empty=True))
    for name in cluster.followers():
        cluster.kill(name)
    cluster.run(15)
    cluster.submit(outsider, Recover(0, is_empty=True))


def test_a_mesh_that_stops_forwarding_withdraws_its_bulletins(cluster):
    cluster.submit("h", TroubleNoted(SLOW_DISK, "slow"))
    cluster.run(1)
    for overlay in cluster.overlays.values():
        overlay.forwards = overlay.is_sparse = False
    cluster.run(20)
    assert troubled(cluster, "h") == set(NAMES)
    cluster.submit("h", TroubleNoted(SLOW_DISK, ""))
    cluster.sent.clear()
    cluster.run(30)
    assert not troubled(cluster, "h")
    assert not any(isinstance(each[2], messages.BulletinDigest) for each in cluster.sent)


def test_a_leader_asks_only_a_few_members_whether_they_can_hold_a_replica():
    cluster = ForwardingCluster(NAMES)
    founded = cluster.voters()
    cluster.run(120)
    asked = {to for _, to, message in cluster.sent if isinstance(message, messages.Announcement)}
    assert len(asked - set(founded)) == 3
    assert cluster.voters() == founded


def test_silent_candidates_are_passed_over_only_when_a_replica_is_needed():
    cluster = ForwardingCluster(NAMES)
    able = {*cluster.voters(), outsiders(cluster)[-1]}
    cluster.drops = lambda sender, receiver, message: sender not in able
    cluster.run(600)
    asked = [to for _, to, message in cluster.sent if isinstance(message, messages.Announcement)]
    asked = [name for name in asked if name not in able]
    assert len(set(asked)) <= 3
    assert len(asked) <= 3 * 10
    lost = cluster.followers()[0]
    cluster.kill(lost)
    cluster.until(lambda: set(cluster.voters()) == able - {lost}, seconds=120)


def test_the_oldest_hosts_keep_their_majorities_when_many_newcomers_join():
    cluster = ForwardingCluster("abc", partitions=4)
    cluster.run(20)
    for name in NAMES[3:]:
        cluster.start(name)
    cluster.run(120)
    assert all(len(set(cluster.voters(each)) & set("abc")) >= 2 for each in range(4))
    assert any(set(cluster.voters(each)) - set("abc") for each in range(4))


def test_an_evacuation_and_a_report_concern_only_the_holders(cluster):
    outsider, leaver = outsiders(cluster)[0], cluster.followers()[0]
    holders = set(cluster.voters())
    cluster.submit(outsider, RequestReports(1, ()))
    cluster.submit(outsider, Evacuate(id_of(leaver)))
    cluster.until(lambda: cluster[outsider].saw(Evacuated))
    kinds = (messages.EvacuationWanted, messages.ReportsWanted)
    told = {to for _, to, message in cluster.sent if isinstance(message, kinds)}
    assert told <= {outsider, *holders, *cluster.voters()}
    assert any(each.reports for each in cluster[outsider].saw(LeaderReported))


def test_peers_without_replicas_read_the_clocks_of_different_partitions():
    cluster = ForwardingCluster([f"{'x' * 30}{number:02}" for number in range(24)], partitions=4)
    cluster.run(5)
    guests = [peer.machine for peer in cluster.running() if not peer.machine.status()]
    read = {tuple(map(name_of, each.timekeepers()[0].voters)) for each in guests}
    assert len(read) == 4
