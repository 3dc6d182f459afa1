"""Swaps at the leader of a register's partition: verdicts, time, and the rows that they leave."""

import msgspec
import pytest

from protocols.limits import register_rows, registers
from protocols.limits.messages import SwapAnswer, SwapRegister, SwapWanted
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.events import RegisterSwapped
from protocols.wire import encode
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import Mesh

KEY = "mesh/budgets/acme"
ROW = b"r/" + KEY.encode()


def swap(made, expected, wanted, key=KEY):
    told = made.answer("w", made.send("w", SwapRegister, key, expected, wanted), RegisterSwapped)
    return told.reason, told.value


def overhear(made, is_lost=lambda sender: False):
    """Return the list to which the answers to swaps are added from now on."""
    answers = []

    def drop(sender, to, message):
        if isinstance(message, SwapAnswer):
            answers.append(message)
        return isinstance(message, SwapAnswer) and is_lost(sender)

    made.drop = drop
    return answers


@pytest.mark.parametrize("key", [KEY, "mesh/budgets/" + "\N{GRINNING FACE}" * 400], ids=len)
def test_a_swap_is_made_only_if_the_register_holds_what_it_expects(key):
    made = founded()
    assert swap(made, None, b"1", key) == ("", b"1")
    assert swap(made, None, b"2", key) == ("changed", b"1")
    made.crash("a")
    assert swap(made, b"1", None, key) == ("", None)
    assert not [row for row in made.rows() if row.startswith(b"r/mesh/")]


def test_of_two_swaps_that_expect_the_same_value_only_the_first_is_made():
    made = Mesh("a")
    made.start("a")
    for request, wanted in enumerate((b"1", b"2")):
        made["a"].command(SwapRegister(request, KEY, None, wanted))
        made.run(10 * MILLISECOND_NS)
    told = [(each.reason, each.value) for each in made["a"].seen(RegisterSwapped)]
    assert told == [("", b"1"), ("changed", b"1")]


def test_a_swap_is_answered_only_once_it_is_committed():
    made = founded()
    answers = overhear(made)
    made.stall_disks()
    made.send("w", SwapRegister, KEY, None, b"1")
    made.run(SECOND_NS)
    assert not answers
    made.release_disks()
    made.run(SECOND_NS)
    assert answers[0].is_made


def test_the_next_leader_knows_that_a_swap_was_made_whose_answer_was_lost():
    made = founded()
    overhear(made, lambda sender: sender.name == "a")
    request = made.send("w", SwapRegister, KEY, None, b"1")
    made.run(100 * MILLISECOND_NS)
    made["a"].receive(made["b"], SwapWanted(7, 1, KEY, b"1", b"2"))
    made.run(100 * MILLISECOND_NS)
    made.crash("a")
    assert made.answer("w", request, RegisterSwapped).reason == ""
    assert made.rows()[ROW] == b"2"


def test_a_swap_that_arrives_again_later_changes_nothing():
    made = founded()
    refused, first = SwapWanted(7, 1, KEY, b"1", b"x"), SwapWanted(8, 1, KEY, None, b"1")
    for message in (refused, first, refused, SwapWanted(8, 2, KEY, b"1", None), first):
        made["a"].receive(made["w"], message)
        made.run(20 * MILLISECOND_NS)
    assert ROW not in made.rows()


def test_without_an_answer_only_a_change_that_was_sent_is_unknown():
    made = founded()
    overhear(made, lambda sender: True)
    read, write = (made.send("w", SwapRegister, KEY, None, each) for each in (None, b"1"))
    made.run(registers.PATIENCE_NS + 2 * SECOND_NS)
    assert made.answer("w", read, RegisterSwapped).reason == "unavailable"
    assert made.answer("w", write, RegisterSwapped).reason == "unknown"


def test_time_goes_on_at_a_leader_whose_clock_is_behind(monkeypatch):
    made = founded()
    answers = overhear(made)
    swap(made, None, None)
    made.crash("a")
    clock = made.clock
    monkeypatch.setattr(
        made,
        "clock",
        lambda: msgspec.structs.replace(clock(), wall_ns=clock().wall_ns - 3600 * SECOND_NS),
    )
    swap(made, None, None)
    made.run(SECOND_NS)
    swap(made, None, None)
    assert answers[0].time_ms <= answers[-2].time_ms <= answers[-1].time_ms - 1000


def test_a_new_leader_deletes_receipts_and_idle_rate_limits(monkeypatch):
    monkeypatch.setattr(register_rows, "RECEIPT_NS", 3 * SECOND_NS)
    made = founded()
    turns = encode([(made.clock().wall_ns // MILLISECOND_NS, 1)])
    short, long = (f"mesh/rates/named/a/requests/{window}" for window in (1000, 3_600_000))
    for key in (short, long, KEY):
        swap(made, None, turns, key)
    made.crash("a")
    made.run(12 * SECOND_NS)
    assert set(made.rows()) == {b"r/clock", b"r/" + long.encode(), ROW}


def test_no_swap_reaches_the_clock_or_a_receipt():
    made = founded()
    made["a"].receive(made["w"], SwapWanted(7, 1, "clock", None, encode(2**50)))
    made.run(20 * MILLISECOND_NS)
    assert not made.rows()
