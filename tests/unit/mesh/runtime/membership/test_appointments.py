"""A peer keeps its promises to appoint newcomers, with a real core and a real folder."""

from types import SimpleNamespace

import pytest

from mesh.runtime.membership import appointments
from mesh.runtime.membership.appointments import Appointments, seated
from mesh.runtime.membership.issuer import Issuer
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import create_key
from protocols.errors import Refused
from protocols.hosting import with_limit
from protocols.identity import Ed25519Keyring, text_id
from protocols.invitations.events import InvitationRedeemed
from protocols.machine import SECOND_NS, Now
from protocols.statements import Revocation
from protocols.voting.commands import AdoptElectorate, FollowElectorate
from protocols.voting.electorate import ELECTORS_LIMIT, Root, electors_in, make_bundle
from protocols.wire import seal
from tests.support.core.lone_core import ROOT, LoneCore

KEY, NEWCOMER = b"k" * 32, b"n" * 32


class Inviter(LoneCore):
    """The only elector. It also stands in for its own driver."""

    def __init__(self, path):
        super().__init__(1)
        self.folder, self.alive = MeshFolder(path), {self.peer}
        self.folder.peer_folder("anna").path.mkdir(parents=True)
        create_key(self.folder.root_key, "root-key", b"r" * 32)
        create_key(self.folder.root_public, "root-public", ROOT)
        bundle = make_bundle(Root(ROOT, Ed25519Keyring(b"r" * 32, ROOT)), 1, (self.peer,))
        self.submit(AdoptElectorate(bundle))
        self.submit(FollowElectorate(bundle))
        self.restart()
        self.promise(KEY)

    def submit(self, command):
        self.core.submit(command, self.now)

    def flush(self):
        self.hear(NEWCOMER)

    def restart(self):
        views = SimpleNamespace(name_of=lambda _: "anna", alive_peers=lambda: self.alive)
        issuer = Issuer(self.folder, self.core, self.keyring, None)
        self.service = Appointments(self.folder, self.core, self, issuer, views, lambda: self.now)

    def promise(self, key):
        self.service.appoint(
            {"invitation": key.hex(), "elector": True, "issuer": True, "valid_s": 9}
        )

    def redeem(self, key=KEY, roles=()):
        self.service.notify(InvitationRedeemed(1, key, NEWCOMER, b"c" * 32, "new", roles))

    def offices(self):
        """Return whether the newcomer is an issuer and an elector, after one more attempt."""
        self.service.advance()
        return NEWCOMER in self.core.trust.issuers, NEWCOMER in self.core.voting.electorate.electors

    def wait(self, seconds):
        self.now = Now(self.now.monotonic_ns, self.now.wall_ns + seconds * SECOND_NS)


@pytest.fixture
def inviter(tmp_path):
    return Inviter(tmp_path)


def test_a_promise_survives_restarts_and_an_elector_has_to_run_first(inviter):
    inviter.restart()
    inviter.redeem()
    inviter.restart()
    inviter.wait(60)
    assert inviter.offices() == (True, False)
    inviter.alive.add(NEWCOMER)
    assert inviter.offices() == (True, True)
    inviter.service.advance()
    assert inviter.service.describe() == {"issuers": [text_id(NEWCOMER)], "pending": []}


@pytest.mark.parametrize("is_revoked", [False, True])
def test_a_namesake_that_is_down_keeps_its_seat_unless_it_is_revoked(inviter, is_revoked):
    root, other, namesake = Ed25519Keyring(b"r" * 32, ROOT), b"o" * 32, b"d" * 32
    inviter.redeem()
    inviter.service.advance()
    electors = (inviter.peer, other, namesake)
    inviter.submit(AdoptElectorate(make_bundle(Root(ROOT, root), 2, electors)))
    if is_revoked:
        said = Revocation(namesake, 0, "", 0)
        inviter.core.trust.restore(said, seal(root, said))
    inviter.alive |= {other, NEWCOMER}
    proposed = []
    inviter.submit = proposed.append
    inviter.service.advance()
    kept = electors[:2] if is_revoked else electors
    assert electors_in(proposed[0].bundle) == (*kept, NEWCOMER)


def test_another_invitation_appoints_nobody(inviter):
    inviter.alive.add(NEWCOMER)
    inviter.redeem(b"x" * 32)
    assert inviter.offices() == (False, False)


def test_a_peer_that_is_readmitted_with_its_hosting_limit_becomes_no_issuer(inviter):
    inviter.redeem(roles=with_limit((), ("shop_*",)))
    assert inviter.offices() == (False, False)


def test_a_missing_root_key_is_reported_and_waited_for(inviter):
    safe = inviter.folder.root_key.rename(inviter.folder.path / "safe")
    with pytest.raises(Refused, match="root key"):
        inviter.promise(b"x" * 32)
    inviter.redeem()
    assert inviter.offices() == (False, False)
    assert "root.key does not exist" in inviter.service.describe()["pending"][0]["why"]
    safe.rename(inviter.folder.root_key)
    assert inviter.offices() == (True, False)


def test_a_newcomer_that_starts_too_late_becomes_no_elector(inviter):
    inviter.redeem()
    inviter.wait(appointments.START_WITHIN_S + 1)
    inviter.alive.add(NEWCOMER)
    assert not inviter.offices()[1]


def test_open_promises_are_limited_and_expire_with_their_tokens(inviter, monkeypatch):
    monkeypatch.setattr(appointments, "APPOINTMENTS_LIMIT", 1)
    with pytest.raises(Refused, match="TooManyInvitations"):
        inviter.promise(b"x" * 32)
    inviter.wait(10)
    inviter.promise(b"x" * 32)


@pytest.mark.parametrize("wrong", [{}, {"peer": "bert"}, {"invitation": "ab"}, {"root_key": "\0"}])
def test_wrong_arguments_are_refused(inviter, wrong):
    with pytest.raises(Refused, match="InvalidInput"):
        inviter.service.appoint({"elector": True, **wrong})


def test_a_full_electorate_only_has_the_seats_of_lost_electors():
    full = [bytes([number]) for number in range(ELECTORS_LIMIT)]
    assert seated(full, NEWCOMER, full[:1]) == [NEWCOMER, *full[1:]]
    with pytest.raises(Refused, match="at most 31"):
        seated(full, NEWCOMER, [])
