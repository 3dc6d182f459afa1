"""The names under which a peer shows the others."""

from types import SimpleNamespace

from mesh.runtime.local_server.views.core_views import Views
from protocols.identity import text_id

ME, AWAY, NAMELESS = (letter * 32 for letter in (b"a", b"b", b"c"))


def test_a_member_that_has_not_been_met_since_the_restart_is_shown_by_its_name():
    gossip = SimpleNamespace(record_of={}.get, remembered_names=lambda: {AWAY: "ben"})
    core = SimpleNamespace(peer=ME, gossip=gossip)
    views = Views(core, "anna", "tcp://a:1", 1)
    assert views.name_of(AWAY) == "ben"
    assert views.name_of(NAMELESS) == text_id(NAMELESS)
