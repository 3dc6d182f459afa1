"""How a hosting limit is stored in roles, and what it allows."""

import pytest

from protocols import credentials, hosting
from protocols.errors import Refused
from protocols.wire import encode

LONGEST = tuple(letter * 122 for letter in "abc")


def test_a_limit_replaces_the_previous_one_and_takes_the_right_to_hold_replicas() -> None:
    roles = hosting.with_limit(hosting.with_limit(("peer",), ("old",)), ("a", "b*"))
    assert roles == ("peer", "no-replicas", "hosts:a,b*")
    assert hosting.with_limit(roles, ()) == roles


def test_each_kind_of_entry_allows_only_its_own_kind() -> None:
    assert not hosting.allows_actor(("*",), "cart")
    assert not hosting.allows_subscription(("*",), "topic", "name")
    assert not hosting.allows_skill(("actor=*",), "actor=x")
    allowed = [name for name in ("a", "ab", "b", "bc") if hosting.allows_skill(("a", "b*"), name)]
    assert allowed == ["a", "b", "bc"]


@pytest.mark.parametrize(
    "limit",
    [("",), ("a,b",), ("*a",), ("a\n",), ("subscription=a",), ("a" * 123,), (*LONGEST, "d")],
)
def test_an_invalid_or_long_limit_is_refused(limit: tuple[str, ...]) -> None:
    with pytest.raises(Refused):
        hosting.with_limit((), limit)


def test_a_limit_needs_room_among_the_roles() -> None:
    with pytest.raises(Refused, match="fewer roles"):
        hosting.with_limit(tuple("abcdef"), ("a",))


def test_the_longest_limit_fits_into_a_chain_after_all_root_rotations() -> None:
    def signed(*roles: str) -> credentials.SignedCredential:
        key = bytes(32)
        said = credentials.Credential(key, key, key, roles, ("default",), 2**31, 2**31, 2**62)
        return credentials.SignedCredential(key, encode(said), bytes(64))

    roles = hosting.with_limit(("peer", "policies"), LONGEST)
    chain = credentials.encode_chain(signed("issuer"), signed(*roles))
    assert hosting.limit_of(chain) == LONGEST
    assert len(chain) + 187 * credentials.SUCCESSIONS_LIMIT < credentials.CHAIN_LIMIT
