"""Equal inputs join under one key, in whatever order their fields were written."""

import hashlib

import msgspec
import pytest

from protocols.errors import Refused
from protocols.tasks.fingerprints import fingerprint
from protocols.tasks.lifecycle import submission
from tests.support.tasks.mesh import raw, spec
from tests.support.tasks.restarts import compact, mesh

FIRST, REORDERED = {"b": 1, "a": {"y": 2, "x": 3}}, {"a": {"x": 3, "y": 2}, "b": 1}


def unsorted_fingerprint(skill, task_input):
    """The fingerprint that earlier versions stored."""
    name = skill.encode()
    body = len(name).to_bytes(4, "big") + name + bytes(task_input)
    return hashlib.blake2b(body, digest_size=16).digest()


def test_equal_inputs_in_another_order_join():
    made = mesh()
    first, second = made["a"].submit(spec(value=FIRST, key="k"), spec(value=REORDERED, key="k"))
    assert first == second
    made.settle()
    made.crash("a")
    made.start("a")
    assert list(made["a"].submit(spec(value=REORDERED, key="k"))) == [first]


@pytest.mark.parametrize(
    ("padding", "again"), [("", REORDERED), ("x" * 100_000, FIRST)], ids=["kept", "dropped"]
)
def test_a_key_stored_with_an_unsorted_fingerprint_still_joins(monkeypatch, padding, again):
    made = mesh()
    with monkeypatch.context() as earlier:
        earlier.setattr(submission, "fingerprint", unsorted_fingerprint)
        ids = made["a"].submit(spec(value=[FIRST, padding], key="k"))
    made.settle()
    compact(made, "a")
    made.crash("a")
    made.start("a")
    assert made["a"].submit(spec(value=[again, padding], key="k")) == ids
    with pytest.raises(Refused, match="KeyConflict"):
        made["a"].submit(spec(value=[{"b": 2}, padding], key="k"))


def test_the_skill_and_the_order_of_a_list_count():
    assert fingerprint("a", raw([1, 2])) != fingerprint("a", raw([2, 1]))
    assert fingerprint("a", raw([1, 2])) != fingerprint("b", raw([1, 2]))


def test_bytes_that_do_not_decode_have_a_fingerprint_of_their_own():
    assert fingerprint("a", msgspec.Raw(b"\xc1")) != fingerprint("a", msgspec.Raw(b"\xc1\xc1"))
