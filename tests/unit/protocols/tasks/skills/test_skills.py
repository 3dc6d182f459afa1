"""Versions come from other peers, as any text: comparing them never fails."""

import pytest
from msgspec.structs import replace

from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.skill_specs import version_order
from protocols.tasks.skills.catalogue import Catalogue
from protocols.trust import Trust
from tests.support.protocols.members import up
from tests.support.tasks.mesh import compile_schema


@pytest.mark.parametrize("version", ["²", "1.²", "٣", "", "..", "1-rc", "9" * 32])
def test_any_text_is_a_version_that_can_be_compared(version: str) -> None:
    catalogue = Catalogue(
        b"m" * 32, TaskParameters(), compile_schema, TaskOutbox(), Trust(b"r" * 32)
    )
    advertised = (("echo", version, b"d" * 16), ("echo", "1.2", b"e" * 16))
    catalogue.up(up(b"p" * 32, 1, advertised), 0)
    assert catalogue.newest("echo") in (version, "1.2")


def test_versions_are_compared_as_people_count() -> None:
    rising = ["rc", "", "1-rc", "1", "1.1.9", "1.2", "1.10", "2-beta", "2-rc1", "2-rc2", "2", "10"]
    shuffled = [*rising[::2], *rising[1::2]]
    assert sorted(shuffled, key=version_order) == rising


def test_a_twin_offers_only_what_the_hosts_of_its_skills_agree_on() -> None:
    catalogue = Catalogue(
        b"m" * 32, TaskParameters(), compile_schema, TaskOutbox(), Trust(b"r" * 32)
    )
    usual, other = (("echo", "1", b"d" * 16),), (("echo", "1", b"e" * 16),)
    first, second, odd = up(b"a" * 32, 1, usual), up(b"b" * 32, 1, usual), up(b"c" * 32, 1, other)
    assert not catalogue.is_twin(first)
    catalogue.up(first, 0)
    assert [catalogue.is_twin(each) for each in (first, second, odd)] == [False, True, False]
    assert not catalogue.is_twin(replace(second, labels=("gpu",)))
    catalogue.up(odd, 0)
    assert not catalogue.is_twin(second)  # It changes which spec is the commonest.
    catalogue.up(second, 0)
    assert catalogue.digest_of("echo", "1") == b"d" * 16
    catalogue.down(first.peer)
    catalogue.down(second.peer)
    assert catalogue.digest_of("echo", "1") == b"e" * 16
