"""Voters that differ in more than their names."""

import pytest

from mesh.runtime.local_server.data.ballots import shared_by

VOTERS = [("a", ("gpu", "model:x", "host:1")), ("b", ("model:y", "host:2")), ("c", ("model:z",))]


@pytest.mark.parametrize("distinct", [(), ("peer",), ("model",), ("peer", "model")])
def test_voters_that_share_nothing_that_is_asked_are_distinct(distinct: tuple[str, ...]) -> None:
    assert shared_by(distinct, VOTERS) == ""


def test_two_that_share_a_label_are_named() -> None:
    found = shared_by(("peer", "model"), [*VOTERS, ("d", ("model:y",))])
    assert found == "b and d both have the label `model:y`"


def test_every_label_of_that_kind_counts() -> None:
    both = ("model:w", "model:z")
    assert shared_by(("model",), [*VOTERS, ("d", both)]) == "c and d both have the label `model:z`"


def test_one_without_such_a_label_may_be_like_any_other() -> None:
    assert shared_by(("model", "host"), VOTERS).startswith("c has no label `host:…`")
