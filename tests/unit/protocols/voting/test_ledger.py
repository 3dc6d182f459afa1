"""The ledger: what transactions and leases do, and that it is the same everywhere."""

import msgspec
import pytest

from protocols.quorum import quorum
from protocols.voting.blocks import BLOCK_LIMIT
from protocols.voting.electorate import BUNDLE_LIMIT, ELECTORS_LIMIT
from protocols.voting.ledger import (
    BYTES_LIMIT,
    KEY_LIMIT,
    KEYS_LIMIT,
    LEASES_LIMIT,
    LENDERS_LIMIT,
    Acquire,
    Action,
    Ledger,
    Release,
    Renew,
    Result,
    State,
    Transact,
    state_digest,
    with_vector,
)
from protocols.voting.panels import DRAWING_LIMIT, DRAWN_LIMIT, Pledge, Reveal, hash_of_secret
from protocols.wire import BULK_LIMIT


class Book:
    """A ledger to which one submitter's actions are applied, a block each."""

    def __init__(self) -> None:
        self.ledger = Ledger()
        self.height = 0

    def do(self, *actions: Action, at_ms: int = 1_000) -> tuple[Result, ...]:
        self.height += 1
        order = (b"s" * 32, self.height, actions)
        tokens = range(self.height << 16, self.height + 1 << 16)
        (results,) = self.ledger.apply([order], tokens, at_ms, 1, 4)
        self.ledger.check()
        return results


def test_a_check_that_holds_lets_all_writes_through_and_another_none() -> None:
    book = Book()
    book.do(Transact(writes=(("a", b"1"), ("b", b"1"))))
    both = (("a", b"2"), ("b", None))
    (changed,) = book.do(Transact(checks=(("a", b"1"), ("b", b"x")), writes=both))
    assert (changed.is_done, changed.reason) == (False, "changed")
    assert changed.values == (("b", b"1", 1 << 16),)
    (done,) = book.do(Transact(checks=(("a", b"1"), ("b", b"1")), writes=both, reads=("a",)))
    assert done.is_done
    assert done.values == (("a", b"1", 1 << 16),), "reads are of before the writes"
    (now,) = book.do(Transact(reads=("a", "b")))
    assert now.values == (("a", b"2", 3 << 16), ("b", None, 0))


def test_a_lease_is_one_holders_until_it_ends_in_log_time() -> None:
    book = Book()
    (first,) = book.do(Acquire("lock", "one", 500), at_ms=1_000)
    (refused,) = book.do(Acquire("lock", "two", 500), at_ms=1_499)
    assert (refused.is_done, refused.reason) == (False, "held")
    assert refused.lease == first.lease
    (second,) = book.do(Acquire("lock", "two", 500), at_ms=1_500)
    assert second.is_done
    assert second.version > first.version, "a later holder has a greater token"
    (late,) = book.do(Renew("lock", first.version, 500), at_ms=1_501)
    assert (late.is_done, late.reason) == (False, "ended")
    (late,) = book.do(Release("lock", first.version), at_ms=1_501)
    assert not late.is_done


def test_a_renewed_lease_keeps_its_token_and_a_released_one_is_free() -> None:
    book = Book()
    (held,) = book.do(Acquire("lock", "one", 500), at_ms=1_000)
    (renewed,) = book.do(Renew("lock", held.version, 500), at_ms=1_400)
    assert renewed.version == held.version
    assert renewed.lease is not None
    assert renewed.lease.ends_ms == 1_900
    released, again = book.do(
        Release("lock", held.version), Acquire("lock", "one", 500), at_ms=1_500
    )
    assert released.is_done
    assert again.is_done
    assert again.version > held.version, "even within one block"


def test_a_transaction_under_a_lease_that_has_ended_changes_nothing() -> None:
    book = Book()
    (held,) = book.do(Acquire("lock", "one", 500), at_ms=1_000)
    write = Transact(held=(("lock", held.version),), writes=(("a", b"1"),))
    assert book.do(write, at_ms=1_499)[0].is_done
    (late,) = book.do(write, at_ms=1_500)
    assert (late.is_done, late.reason) == (False, "ended")


def test_a_restored_ledger_is_the_same() -> None:
    book = Book()
    book.do(Transact(writes=(("b", b"1"), ("a", b"2"))), Acquire("lock", "one", 500))
    other = Ledger()
    other.restore(book.ledger.state())
    other.check()
    assert other.state() == book.ledger.state()
    assert state_digest(other.state()) == state_digest(book.ledger.state())
    assert other.applied(b"s" * 32) == 1


def test_the_order_of_writing_does_not_show_in_the_state() -> None:
    one, other = Book(), Book()
    one.do(Transact(writes=(("a", b"1"), ("b", b"1"))))
    other.do(Transact(writes=(("b", b"1"), ("a", b"1"))))
    assert one.ledger.state() == other.ledger.state()


@pytest.mark.parametrize("what", ["keys", "leases"])
def test_a_full_ledger_refuses_more_and_lets_go(what: str) -> None:
    book = Book()
    if what == "keys":
        for first in range(0, KEYS_LIMIT, 64):
            keys = range(first, min(first + 64, KEYS_LIMIT))
            book.do(Transact(writes=tuple((f"k{key}", b"") for key in keys)))
        more: Action = Transact(writes=(("more", b""),))
        less: Action = Transact(writes=(("k0", None),))
    else:
        for first in range(0, LEASES_LIMIT, 64):
            names = range(first, min(first + 64, LEASES_LIMIT))
            book.do(*(Acquire(f"l{name}", "one", 5_000) for name in names))
        more = Acquire("more", "one", 500)
        less = Release("l0", 1 << 16)
    (full,) = book.do(more)
    assert (full.is_done, full.reason) == (False, "full")
    assert book.do(less)[0].is_done
    assert book.do(more)[0].is_done


def test_the_state_of_the_fullest_ledger_can_be_shown_to_one_that_lacks_it() -> None:
    ledger, wide = Ledger(), "\N{GRINNING FACE}"
    value = b"x" * (BYTES_LIMIT // KEYS_LIMIT - KEY_LIMIT)
    keys = (f"{key:0{KEY_LIMIT}}" for key in range(KEYS_LIMIT))
    leases = [
        Acquire(f"{lease:0>5}" + wide * ((KEY_LIMIT - 5) // 4), wide * (KEY_LIMIT // 4), 10**8)
        for lease in range(LEASES_LIMIT)
    ]
    too_long = Acquire(wide * KEY_LIMIT, "one", 10**8)
    writes = [Transact(writes=((key, value),)) for key in keys]
    (done,) = ledger.apply(
        [(b"s" * 32, 1, [*writes, *leases, too_long])], range(2**52, 2**53), 2**50, 1, 4
    )
    assert [result.is_done for result in done] == [True] * (KEYS_LIMIT + LEASES_LIMIT) + [False]
    n, needed = ELECTORS_LIMIT, quorum(ELECTORS_LIMIT)
    secrets = [bytes([place]) * 32 for place in range(needed)]
    for number in range(DRAWN_LIMIT + DRAWING_LIMIT):
        ballot, is_drawn = number.to_bytes(32, "big"), number < DRAWN_LIMIT
        for place, secret in enumerate(secrets):
            pledge = Pledge(ballot, 2**62, hash_of_secret(secret))
            ledger.lots.apply(bytes([place]) * 32, pledge, 2**50, n)
        told = Reveal(ballot, tuple(secrets if is_drawn else secrets[1:]), has_waited=True)
        for place in range(needed - 1):
            ledger.lots.apply(bytes([place]) * 32, told, 2**50, n)
    assert (len(ledger.lots.drawn), len(ledger.lots.drawing)) == (DRAWN_LIMIT, DRAWING_LIMIT)
    ledger.check()
    assert len(ledger.state()) + BLOCK_LIMIT + 2 * BUNDLE_LIMIT < BULK_LIMIT


@pytest.mark.parametrize(("limit", "most"), [("VECTORS_LIMIT", 2), ("VECTORS_BYTES_LIMIT", 10)])
def test_the_latest_vectors_pass_to_the_next_holders_also_through_a_state(monkeypatch, limit, most):
    monkeypatch.setattr(f"protocols.voting.ledger.{limit}", most)
    book = Book()
    assert len(msgspec.msgpack.decode(book.ledger.state())) == len(State.__struct_fields__)
    for name in "cba":
        (grant,) = book.do(Acquire(name, "one", 500))
        book.do(with_vector(Renew(name, grant.version, 500), b"seen"), Release(name, grant.version))
        book.do(with_vector(Release(name, grant.version), b"late"))
        state, book.ledger = book.ledger.state(), Ledger()
        book.ledger.restore(state)
    grants = book.do(*(Acquire(name, "two", 500) for name in "aabc"))
    assert [each.vector for each in grants] == [b"seen", b"seen", b"seen", b""]


@pytest.mark.parametrize(
    ("tenants", "is_unbroken"),
    [
        (["run", "child<run", "grandchild<child", "sibling<run", "run"], True),
        (["run", "rival", "child<run", "run"], False),
        (["run", "child<run", "other<rival", "run"], False),
        (["run", "child<run", "sibling<run", "child<run"], False),
        (["run", "child<run", "run", "child<run"], False),
        (["", ""], False),
        (["0", *(f"{n + 1}<{n}" for n in range(LENDERS_LIMIT)), "0"], True),
        (["0", *(f"{n + 1}<{n}" for n in range(LENDERS_LIMIT + 1)), "0"], False),
    ],
)
def test_only_its_borrowers_leave_a_tenancy_unbroken(tenants: list[str], is_unbroken: bool) -> None:
    ledger, tokens = Ledger(), []
    for number, tenant in enumerate(tenants, 1):
        order = (b"peer", number, [Acquire("key", f"{number}#{tenant}", 1000)])
        ((result,),) = ledger.apply([order], range(number, number + 1), number * 5000, 1, 1)
        tokens.append(result.version)
    first = tokens[tenants.index(tenants[-1])]
    assert first < tokens[-1]
    assert ledger.tenant_since("key", tokens[-1]) == (first if is_unbroken else tokens[-1])
