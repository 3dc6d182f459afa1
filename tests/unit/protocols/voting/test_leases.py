"""Leases for exclusive tasks, asked of electors by peers that are none."""

from collections.abc import Callable

import msgspec
import pytest

from protocols.identity import text_id
from protocols.quorum import tolerated
from protocols.tasks.parameters import LEASE_TTL_MS, SUSPENDED_TTL_MS
from protocols.voting.blocks import decode_block
from protocols.voting.commands import AskLease, FollowElectorate, LeaseAction
from protocols.voting.events import LeaseAnswered
from protocols.voting.leases import ASKED_LIMIT, SERVED_PER_PEER, TTL_LIMIT_MS
from protocols.voting.ledger import Acquire, Release, Renew, with_vector
from protocols.voting.messages import LeaseAnswer, LeaseAsk
from tests.support.protocols.members import down, up
from tests.support.protocols.voting_machines import LogMesh, LogPeer, bundle_of

TTL_MS = 10_000


def mesh_with_an_outsider(n: int = 4) -> tuple[LogMesh, LogPeer]:
    """Electors, and a peer that is none but has heard who they are."""
    mesh = LogMesh(n, outsiders=1)
    outsider = mesh.peers[n]
    outsider.submit(FollowElectorate(bundle_of(list(range(n)))))
    return mesh, outsider


def acquire(member: LogPeer, name: str = "tasks/k", more: str = "1") -> Acquire:
    return Acquire(name, f"{member.keyring.peer.hex()}/{more}", TTL_MS)


def ask(mesh: LogMesh, member: LogPeer, request: int, action: LeaseAction) -> LeaseAnswered | None:
    """What came of a question within half a second."""
    member.submit(AskLease(request, action))
    mesh.run(0.5)
    return answer_to(member, request)


def answer_to(member: LogPeer, request: int) -> LeaseAnswered | None:
    answers = [each for each in member.events if isinstance(each, LeaseAnswered)]
    return next((each for each in answers if each.request == request), None)


def granted(answer: LeaseAnswered | None) -> int:
    assert answer is not None
    assert answer.is_done, answer.text
    return answer.token


def asked_by(member: LogPeer) -> list[tuple[bytes, LeaseAsk]]:
    """Everything that a member asks electors from now on."""
    said: list[tuple[bytes, LeaseAsk]] = []

    def keep(to: bytes, message: msgspec.Struct) -> list[msgspec.Struct]:
        if isinstance(message, LeaseAsk):
            said.append((to, message))
        return [message]

    member.lies = keep
    return said


def test_an_elector_gets_a_lease_from_its_own_log() -> None:
    mesh = LogMesh(4)
    member = mesh.peers[0]
    said = asked_by(member)
    token = granted(ask(mesh, member, 1, acquire(member)))
    assert token == decode_block(mesh.blocks[1]).tokens.start
    assert said == []
    assert not member.done, "nobody else is told"


@pytest.mark.parametrize("n", [1, 3, 4, 7])
def test_a_peer_that_is_no_elector_asks_one_more_than_may_lie(n: int) -> None:
    mesh, outsider = mesh_with_an_outsider(n)
    said = asked_by(outsider)
    token = granted(ask(mesh, outsider, 1, acquire(outsider)))
    assert len({to for to, _ in said}) == tolerated(n) + 1
    renewed = ask(mesh, outsider, 2, Renew("tasks/k", token, TTL_MS))
    assert granted(renewed) == token
    ask(mesh, outsider, 3, Release("tasks/k", token))
    other = granted(ask(mesh, outsider, 4, acquire(outsider, more="2")))
    assert other > token
    assert all(member.blamed == [] for member in mesh.peers)


def test_a_peer_that_is_no_elector_leaves_and_inherits_a_vector() -> None:
    mesh, outsider = mesh_with_an_outsider()
    token = granted(ask(mesh, outsider, 1, acquire(outsider)))
    renewal = with_vector(Renew("tasks/k", token, TTL_MS), b"earlier")
    assert ask(mesh, outsider, 2, renewal).vector == b"earlier"
    ask(mesh, outsider, 3, with_vector(Release("tasks/k", token), b"seen"))
    assert ask(mesh, outsider, 4, acquire(outsider, more="2")).vector == b"seen"


def test_a_lease_that_another_holds_is_refused_and_the_answer_says_so() -> None:
    mesh, outsider = mesh_with_an_outsider()
    member = mesh.peers[0]
    token = granted(ask(mesh, member, 1, acquire(member)))
    answer = ask(mesh, outsider, 1, acquire(outsider))
    assert answer is not None
    assert (answer.is_done, answer.reason) == (False, "held")
    whose = text_id(member.keyring.peer)[:8]
    assert f"a task of peer {whose} has the lease 'tasks/k' until " in answer.text
    ask(mesh, member, 2, Release("tasks/k", token))
    assert granted(ask(mesh, outsider, 2, acquire(outsider))) > token


def test_who_has_a_lease_is_not_told_where_an_elector_has_made_it_up() -> None:
    mesh, outsider = mesh_with_an_outsider()
    mesh.peers[0].put(-1, Acquire("tasks/k", "nobody", TTL_MS))
    mesh.run(1)
    for asker in (outsider, mesh.peers[1]):
        answer = ask(mesh, asker, 1, acquire(asker))
        assert answer is not None
        assert "another attempt holds" in answer.text


def test_a_lease_that_has_run_out_is_not_renewed() -> None:
    mesh, outsider = mesh_with_an_outsider()
    token = granted(ask(mesh, outsider, 1, acquire(outsider)))
    mesh.run(TTL_MS / 1000)
    later = granted(ask(mesh, mesh.peers[0], 1, acquire(mesh.peers[0])))
    assert later > token
    answer = ask(mesh, outsider, 2, Renew("tasks/k", token, TTL_MS))
    assert answer is not None
    assert (answer.is_done, answer.reason) == (False, "ended")


@pytest.mark.parametrize("is_elector", [True, False])
def test_a_grant_says_since_when_no_other_tenant_has_had_the_lease(is_elector):
    mesh, outsider = mesh_with_an_outsider()
    asker, grants = mesh.peers[0] if is_elector else outsider, []
    for number, tenant in enumerate("aaba"):
        grants.append(ask(mesh, asker, 2 * number + 1, acquire(asker, more=f"{number}#{tenant}")))
        ask(mesh, asker, 2 * number + 2, Release("tasks/k", granted(grants[-1])))
    assert [each.since for each in grants] == [grants[at].token for at in (0, 0, 2, 3)]


def lying(member: LogPeer, lie: Callable[[LeaseAnswer], LeaseAnswer]) -> None:
    """An elector that answers what it likes."""
    member.lies = lambda to, m: [lie(m) if isinstance(m, LeaseAnswer) else m]


@pytest.mark.parametrize("liar", range(4))
def test_one_lying_elector_of_four_makes_nobody_believe_in_a_lease(liar: int) -> None:
    mesh, outsider = mesh_with_an_outsider()
    holder = mesh.peers[(liar + 1) % 4]
    granted(ask(mesh, holder, 1, acquire(holder)))
    lying(mesh.peers[liar], lambda m: LeaseAnswer(m.request, "done", 99 << 16, 2**50))
    answers = [ask(mesh, outsider, 1, acquire(outsider)) for _ in range(4)]
    answer = answers[-1]
    assert answer is not None, "the honest ones are asked in turn"
    assert answer.reason == "held"


@pytest.mark.parametrize("liar", range(4))
def test_one_lying_elector_of_four_takes_no_lease_away(liar: int) -> None:
    mesh, outsider = mesh_with_an_outsider()
    token = granted(ask(mesh, outsider, 1, acquire(outsider)))
    lying(mesh.peers[liar], lambda m: LeaseAnswer(m.request, "ended"))
    answers = [ask(mesh, outsider, 2, Renew("tasks/k", token, TTL_MS)) for _ in range(4)]
    assert granted(answers[-1]) == token


def test_an_elector_that_is_dead_is_passed_over_and_a_silent_one_left_behind() -> None:
    mesh, outsider = mesh_with_an_outsider()
    said = asked_by(outsider)
    outsider.submit(AskLease(1, acquire(outsider)))
    first = {to for to, _ in said}
    silent = next(c for c in mesh.peers if c.keyring.peer in first)
    silent.lies = lambda to, m: [] if isinstance(m, LeaseAnswer) else [m]
    mesh.run(1)
    assert answer_to(outsider, 1) is None
    for _ in range(3):
        ask(mesh, outsider, 1, acquire(outsider))
    assert granted(answer_to(outsider, 1))
    mesh.down(mesh.peers.index(silent))
    said.clear()
    granted(ask(mesh, outsider, 2, acquire(outsider, "tasks/other")))
    assert silent.keyring.peer not in {to for to, _ in said}


def test_where_nobody_has_said_who_decides_the_answer_says_so() -> None:
    mesh = LogMesh(4, outsiders=1)
    answer = ask(mesh, mesh.peers[4], 1, acquire(mesh.peers[4]))
    assert answer is not None
    assert answer.text == "this mesh has no electors yet, and an exclusive task needs them"


def test_without_a_quorum_the_answer_says_what_is_missing() -> None:
    mesh, outsider = mesh_with_an_outsider()
    for place in (2, 3):
        mesh.down(place)
    answer = ask(mesh, outsider, 1, acquire(outsider))
    assert answer is not None
    assert answer.reason == "no-quorum"
    assert "too few electors are alive" in answer.text
    own = ask(mesh, mesh.peers[0], 1, acquire(mesh.peers[0]))
    assert own is not None
    assert "2 of 4 electors are alive" in own.text


@pytest.mark.parametrize("place", [0, 4])
def test_a_question_that_a_quorum_can_settle_no_more_is_answered_when_it_is_asked_again(
    place: int,
) -> None:
    mesh, outsider = mesh_with_an_outsider()
    asker = mesh.peers[place]
    mesh.passes = lambda sender, receiver: outsider in (sender, receiver)
    assert ask(mesh, asker, 1, acquire(asker)) is None
    for gone in (2, 3):
        mesh.down(gone)
    answers = [ask(mesh, asker, 1, acquire(asker)) for _ in range(3)]
    told = [answer for answer in answers if answer is not None]
    assert {answer.reason for answer in told} == {"no-quorum"}


def test_a_request_refused_for_lack_of_a_quorum_is_answered_once_and_may_be_made_again() -> None:
    mesh, _ = mesh_with_an_outsider()
    asker = mesh.peers[0]
    mesh.passes = lambda sender, receiver: False
    ask(mesh, asker, 1, acquire(asker))
    away = [member.keyring.peer for member in mesh.peers[2:4]]
    for peer in away:
        asker.submit(down(peer))
    ask(mesh, asker, 1, acquire(asker))
    mesh.passes = lambda sender, receiver: True
    for peer in away:
        asker.submit(up(peer))
    mesh.run(5)
    answers = [each for each in asker.events if isinstance(each, LeaseAnswered)]
    assert [answer.reason for answer in answers] == ["no-quorum"]
    token = granted(ask(mesh, asker, 2, acquire(asker)))
    assert token < decode_block(mesh.blocks[mesh.same()]).tokens.start, (
        "it was granted by the first"
    )


def test_a_mesh_without_electors_says_so() -> None:
    mesh = LogMesh(0, outsiders=1)
    answer = ask(mesh, mesh.peers[0], 1, acquire(mesh.peers[0]))
    assert answer is not None
    assert answer.reason == "no-electorate"


def test_a_question_said_twice_is_put_in_order_once() -> None:
    mesh, outsider = mesh_with_an_outsider(1)
    for _ in range(3):
        outsider.submit(AskLease(1, acquire(outsider)))
    mesh.run(1)
    assert granted(answer_to(outsider, 1))
    assert mesh.same() <= 3, "as often as it came after the answer, at most"


@pytest.mark.parametrize(
    "bent",
    [
        lambda member: Acquire("locks/k", f"{member.keyring.peer.hex()}/1", TTL_MS),
        lambda member: Acquire("tasks/k", "somebody", TTL_MS),
        lambda member: Acquire("tasks/k", f"{member.keyring.peer.hex()}/1", TTL_LIMIT_MS + 1),
        lambda member: Release("locks/k", 1),
    ],
)
def test_what_no_honest_peer_asks_is_blamed_and_not_put_in_order(
    bent: Callable[[LogPeer], LeaseAction],
) -> None:
    mesh, outsider = mesh_with_an_outsider()
    peer = outsider.keyring.peer
    elector = mesh.peers[0]
    elector.hear(peer, LeaseAsk(1, bent(outsider)))
    mesh.run(1)
    assert [who for who, _ in elector.blamed] == [peer]
    assert mesh.same() == 0


def test_nobody_releases_or_shortens_the_lease_of_another() -> None:
    mesh, outsider = mesh_with_an_outsider()
    member = mesh.peers[0]
    token = granted(ask(mesh, member, 1, acquire(member)))
    harmful = (Release("tasks/k", token), Renew("tasks/k", token, LEASE_TTL_MS - 1))
    for request, action in enumerate(harmful):
        answer = ask(mesh, outsider, request, action)
        assert answer is not None
        assert answer.reason == "not-yours"
    assert granted(ask(mesh, member, 2, Renew("tasks/k", token, TTL_MS))) == token


@pytest.mark.parametrize("ttl_ms", [LEASE_TTL_MS, SUSPENDED_TTL_MS])
def test_a_new_leader_that_is_no_elector_renews_an_inherited_lease(ttl_ms):
    mesh, outsider = mesh_with_an_outsider()
    member = mesh.peers[0]
    token = granted(ask(mesh, member, 1, acquire(member)))
    assert granted(ask(mesh, outsider, 1, Renew("tasks/k", token, ttl_ms))) == token


def test_an_elector_that_is_behind_does_not_say_that_a_lease_has_ended() -> None:
    mesh, outsider = mesh_with_an_outsider()
    token = 1 << 53
    answer = ask(mesh, outsider, 1, Release("tasks/k", token))
    assert answer is not None
    assert answer.reason == "busy"


def test_the_log_decides_on_the_renewal_of_a_lease_that_the_electors_have_not_seen():
    """A recovery may have lost the block that granted it, and an idle log never gets that high."""
    mesh, outsider = mesh_with_an_outsider()
    answer = ask(mesh, outsider, 1, Renew("tasks/k", 1 << 53, TTL_MS))
    assert (answer.reason, mesh.same() > 0) == ("ended", True)


def test_a_renewal_by_another_peer_does_not_shorten_a_lease():
    mesh, outsider = mesh_with_an_outsider()
    member = mesh.peers[0]
    token = granted(ask(mesh, member, 1, acquire(member)))
    granted(ask(mesh, member, 2, Renew("tasks/k", token, SUSPENDED_TTL_MS)))
    mesh.run(20)
    granted(ask(mesh, outsider, 1, Renew("tasks/k", token, LEASE_TTL_MS)))
    mesh.run(35)
    assert ask(mesh, outsider, 2, acquire(outsider)).reason == "held"
    mesh.run(6)
    assert granted(ask(mesh, outsider, 3, acquire(outsider))) > token


def test_one_peer_has_only_so_much_under_way() -> None:
    mesh, outsider = mesh_with_an_outsider()
    elector = mesh.peers[0]
    mesh.passes = lambda sender, receiver: outsider in (sender, receiver)
    peer = outsider.keyring.peer
    for request in range(SERVED_PER_PEER + 1):
        message = LeaseAsk(request, acquire(outsider, f"tasks/{request}"))
        elector.hear(peer, message)
    said = [message for *_, to, message in mesh.under_way if to is outsider]
    assert said == [LeaseAnswer(SERVED_PER_PEER, "busy")]


def test_questions_under_way_have_a_limit() -> None:
    mesh, outsider = mesh_with_an_outsider()
    mesh.passes = lambda sender, receiver: False
    for request in range(ASKED_LIMIT + 1):
        outsider.machine.submit(AskLease(request, acquire(outsider)), outsider.now())
    outsider.machine.check()


def test_an_answer_that_nobody_asked_for_is_ignored() -> None:
    mesh, outsider = mesh_with_an_outsider(1)
    peer = mesh.peers[0].keyring.peer
    outsider.hear(peer, LeaseAnswer(5, "done", 1 << 16, 2**50))
    assert answer_to(outsider, 5) is None
