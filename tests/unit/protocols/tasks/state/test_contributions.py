"""An account keeps apart what each agent has spent and written, and loses none of it."""

from protocols.tasks.bounds import Account, Contribution, total
from protocols.tasks.state.contributions import (
    AGENTS_LIMIT,
    with_quotes,
    with_renamed,
    with_spent,
    with_written,
)


def usd(amount):
    return (0, amount, 0, 0)


def test_spending_follows_an_attempt_whose_agent_is_named_late():
    parts = with_spent((), "", usd(3))
    assert with_renamed(parts, "", "one", usd(3)) == (Contribution("one", usd(3)),)


def test_quotes_count_once_and_a_lost_reservation_counts_for_nobody():
    parts = with_quotes((), usd(3), [("one", usd(1)), ("one", usd(2))])
    parts = with_quotes(parts, usd(9), [("one", usd(3)), ("two", usd(4))])
    assert {*parts} == {
        Contribution("one", quoted=usd(3)), Contribution("two", quoted=usd(4)),
        Contribution("", usd(5)),
    }  # fmt: skip


def test_writes_keep_their_agents_when_the_list_is_reordered():
    first, second = ("entry", "a/1"), ("entry", "a/2")
    account = Account(written=(first,), by_agent=with_written(Account(), (first,), "one", (first,)))
    parts = with_written(account, (second, first), "two", (second,))
    assert [it.written_among((second, first)) for it in parts] == [(first,), (second,)]


def test_the_number_of_agents_is_limited_and_their_total_is_kept():
    parts = ()
    for number in range(AGENTS_LIMIT + 5):
        parts = with_spent(parts, str(number), usd(1))
    assert (len(parts), total(it.spent for it in parts)) == (
        AGENTS_LIMIT + 1,
        usd(AGENTS_LIMIT + 5),
    )
