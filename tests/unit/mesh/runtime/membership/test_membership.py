"""What a peer does when a root retires, and when its own credential has ended or is revoked."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import msgspec
import pytest

from mesh.runtime.membership.membership import Membership
from mesh.runtime.transport.transport import Transport
from mesh.storage.authority import PeerMaterial
from mesh.storage.folder import PeerFolder
from mesh.storage.keys import PeerKeys
from protocols.credentials import CLOCK_TOLERANCE_S, CredentialRefused
from protocols.gossip.commands import Proclaim
from protocols.gossip.events import PeerRevoked
from protocols.identity import Ed25519Keyring
from protocols.machine import SECOND_NS, Now
from protocols.statements import Revocation, RootSucceeded, consent_of
from protocols.tasks.commands import StopStartingJobs
from protocols.trust import Verdict
from protocols.wire import seal
from tests.support.core.lone_core import LIFE_S, ROOT, WALL_S, LoneCore, chain

RETIRES_S = WALL_S + 1000


class Links:
    """Counts how often all links are looked at again, and how often they are closed."""

    reconsidered = 0
    hung_up = 0

    def hang_up(self) -> None:
        self.hung_up += 1

    def reconsider(self) -> None:
        self.reconsidered += 1


class Steps:
    def submit(self, command: msgspec.Struct) -> None:
        """Nothing is asked for here."""

    def flush(self) -> None:
        """Nothing leaves."""


class Nobody:
    def may_sign_own(self) -> bool:
        return False

    def sign(self, peer: bytes, curve: bytes, roles: Sequence[str]) -> bytes:
        raise AssertionError("it has no key")


def membership_of(lone: LoneCore, links: Links, now: list[Now], place: Path) -> Membership:
    membership = Membership(
        PeerFolder(place),
        PeerMaterial(cast(PeerKeys, None), lone.credential, ROOT),
        lone.core,
        lone.keyring,
        Nobody(),
        lambda: now[0],
    )
    membership.begin(Steps(), cast(Transport, cast(Any, links)))
    return membership


def test_links_that_rest_on_a_root_are_looked_at_again_once_when_it_has_retired(
    tmp_path: Path,
) -> None:
    lone, links = LoneCore(1), Links()
    now = [Now(0, WALL_S * SECOND_NS)]
    membership = membership_of(lone, links, now, tmp_path)
    old, new = (Ed25519Keyring(seed * 32, ROOT) for seed in (b"r", b"s"))
    said = RootSucceeded(new.peer, RETIRES_S, consent_of(new, old.peer, RETIRES_S))
    assert lone.core.trust.take(said, seal(old, said), lone.keyring) is Verdict.NEW
    for after_s, looked in ((-1, 0), (CLOCK_TOLERANCE_S, 0), (CLOCK_TOLERANCE_S + 1, 1), (9999, 1)):
        now[0] = Now(0, (RETIRES_S + after_s) * SECOND_NS)
        membership.look_at_roots()
        assert links.reconsidered == looked
    assert membership.due_at_s() < RETIRES_S, "its own credential was renewed long before"


def test_a_credential_that_lies_in_the_folder_is_taken_where_it_is_newer_and_good(
    tmp_path: Path,
) -> None:
    lone, links = LoneCore(1), Links()
    now = [Now(0, WALL_S * SECOND_NS)]
    membership = membership_of(lone, links, now, tmp_path)
    file = PeerFolder(tmp_path).credential
    file.write_bytes(lone.credential)
    assert membership.take_kept() is None
    file.write_bytes(chain(lone.peer, WALL_S - LIFE_S, WALL_S + LIFE_S - 1))
    assert membership.take_kept() is None, "it is older"
    file.write_bytes(chain(LoneCore(2).peer, WALL_S, WALL_S + 2 * LIFE_S))
    with pytest.raises(CredentialRefused, match="other keys"):
        membership.take_kept()
    newer = chain(lone.peer, WALL_S, WALL_S + 2 * LIFE_S)
    file.write_bytes(newer)
    assert membership.take_kept() is not None
    assert membership.credential == newer
    assert links.hung_up == 0, "the old one was good still, and so are the links"


def test_who_takes_a_credential_after_the_old_one_ended_opens_its_links_anew(
    tmp_path: Path,
) -> None:
    lone, links = LoneCore(1), Links()
    now = [Now(0, WALL_S * SECOND_NS)]
    membership = membership_of(lone, links, now, tmp_path)
    assert not membership.has_ended()
    now[0] = Now(0, (WALL_S + LIFE_S + 1) * SECOND_NS)
    assert membership.has_ended()
    membership.take(chain(lone.peer, WALL_S, WALL_S + 2 * LIFE_S))
    assert (membership.has_ended(), links.hung_up) == (False, 1)


@pytest.mark.parametrize("can_renew", [False, True])
@pytest.mark.parametrize("what", ["issuer", "serial"])
def test_a_peer_whose_credential_is_revoked_starts_no_more_work_unless_it_can_renew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str, can_renew: bool
) -> None:
    lone, steps, kill = LoneCore(1), Mock(), Mock()
    monkeypatch.setattr("os.kill", kill)
    monkeypatch.setattr(Membership, "_is_replaced", lambda _: can_renew)
    membership = membership_of(lone, Links(), [lone.now], tmp_path)
    membership.begin(steps, Mock())
    root, issuer = (Ed25519Keyring(seed * 32, ROOT) for seed in (b"r", b"i"))
    subject, serial = (issuer.peer, 0) if what == "issuer" else (b"", 2)
    lone.core.submit(Proclaim(seal(root, Revocation(subject, serial, "", WALL_S))), lone.now)
    for record in lone.core.take_records():
        lone.core.recorded(record.number)
    outward = [getattr(each, "event", each) for each in lone.core.take_outward()]
    (revoked,) = [each for each in outward if isinstance(each, PeerRevoked)]
    membership.notify(revoked)
    submitted = [call.args[0] for call in steps.submit.call_args_list]
    assert submitted == ([] if can_renew else [StopStartingJobs()])
    assert kill.called != can_renew
