"""Every spelling of a duration gives the same number, and what is none is refused by name."""

import enum
from datetime import timedelta
from decimal import Decimal

import msgspec
import numpy as np
import pytest

from mesh import Agent, Backoff, Bid, Escalate
from mesh.local.amounts import budget_of
from mesh.local.options import Options
from mesh.local.parsing.durations import seconds_left, seconds_of


class Wait(enum.Enum):
    LONG = 300


@pytest.mark.parametrize(
    "given",
    [
        300, 300.0, "300", "5m", " 4M60s ", "300000ms", timedelta(minutes=5), Decimal(300),
        np.float32(300), np.int64(300), np.timedelta64(5, "m"), np.str_("5m"), Wait.LONG,
    ],
    ids=repr,
)  # fmt: skip
def test_a_duration_becomes_a_plain_number(given):
    seconds = seconds_of(given)
    assert seconds == 300
    assert type(seconds) in (int, float)


@pytest.mark.parametrize(
    ("text", "seconds"), [("9ms", 0.009), ("1.1h", 3960), ("0.1s200ms", 0.3), ("4.1m", 246)]
)
def test_a_text_has_no_rounding_error_that_would_add_a_millisecond(text, seconds):
    assert seconds_of(text) == seconds == seconds_of(timedelta(seconds=seconds))


@pytest.mark.parametrize("given", [None, [5], b"5", np.array([1.0, 2.0])], ids=repr)
def test_another_type_is_refused_by_name(given):
    with pytest.raises(TypeError, match=r"^ttl=.* is not a duration: give seconds, a timedelta"):
        seconds_of(given, "ttl")


@pytest.mark.parametrize("caught", [TypeError, ValueError])
@pytest.mark.parametrize("given", ["soon", [5]], ids=repr)
def test_a_wrong_duration_is_both_a_type_error_and_a_value_error(given, caught):
    with pytest.raises(caught):
        seconds_of(given)


def test_true_and_false_are_durations_only_for_options_that_always_took_them():
    assert (seconds_of(False), seconds_of(True), Bid(seconds=False).seconds) == (0, 1, 0)
    for name in ("timeout", "cache", "backoff", "retention"):
        with pytest.raises(TypeError, match=f"{name}=True is not a duration"):
            Agent("a").skill(name="plain", **{name: True})(lambda: 1)
    with pytest.raises(TypeError, match="deadline=True"):
        Options().changed({"deadline": True})
    with pytest.raises(TypeError, match="timeout=False"):
        seconds_left("timeout", False)


@pytest.mark.parametrize("five_minutes", ["5m", timedelta(minutes=5), 300.0], ids=repr)
def test_the_spelling_changes_no_declaration_and_no_option(five_minutes):
    def declared(time):
        agent = Agent("a")
        names = ("timeout", "target", "cache", "max_queue_age", "backoff")
        kept = "300s" if time == 300 else time
        agent.skill(name="plain", retention=kept, **dict.fromkeys(names, time))(lambda: 1)
        agent.quote("plain", timeout=30 if time == 300 else "30s")(lambda: None)

        @agent.actor("cart", key="user", expire=kept).handler(provider_wait=time)
        async def turn(user: str) -> None: ...

        @agent.on("in/", budget={"seconds": time}, backoff=Backoff(time, most=time))
        async def react(key: str) -> None: ...

        skills = agent.skills.values()
        return msgspec.msgpack.encode([it.declaration() for it in skills]), [
            it.provider_wait for it in skills
        ]

    assert declared(five_minutes) == declared(300)
    names = ("timeout", "deadline", "weight", "patience", "backoff")
    options = [Options().changed(dict.fromkeys(names, it)) for it in (five_minutes, 300)]
    assert options[0] == options[1]
    assert budget_of({"seconds": five_minutes}) == budget_of({"seconds": 300})


def test_a_record_holds_seconds_and_can_still_be_a_skills_input():
    assert Backoff("1s", most="1m").pause(10) == 60
    for record in (Bid("2s"), Escalate(timeout=timedelta(seconds=2))):
        plain = msgspec.to_builtins(record)
        assert 2 in plain.values()
        assert msgspec.convert(plain, type(record)) == record
