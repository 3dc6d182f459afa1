"""What peers write and say of bounds, the cache and streams: it is read for ever."""

import msgspec
import pytest

from mesh.definitions.extra_costs import Extras
from protocols.limits.messages import CacheTold, CacheWanted
from protocols.limits.money.balances import Balance, Change, Statement
from protocols.limits.money.sums import Sums
from protocols.limits.rates import Entries
from protocols.tasks.bounds import (
    Account,
    BookingWanted,
    Bounds,
    Budget,
    QueuedRun,
    Rate,
    Report,
    ScheduleState,
    SkillTerms,
    Tab,
    Terms,
    call_digest,
)
from protocols.tasks.messages import PartsElsewhere, PartsTold, PartsWanted
from protocols.tasks.options import StatedOptions
from protocols.tasks.records import AccountsRecorded, Envelope
from protocols.tasks.state.schedule import Schedule
from protocols.wire import encode

SOME, MORE, KEY, SEVEN = (1, 2, 3, 4), (5, 6, 7, 8), b"k" * 16, msgspec.Raw(b"\x07")
RATE = Rate(most=60, unit="tokens", window_ms=1000)
TAB = Tab(attempt=1, floor=SOME, reported=2, spent=MORE, holds={3: SOME})
BOUNDS = Bounds(
    skill=SkillTerms(rate=RATE, cache_ms=1, reserve=SOME, repeats=2),
    not_before_wall_ns=3,
    budgets=(Budget(limits=MORE, asks=True, principal="p", payer="t"),),
    repeats=4,
    run="r",
    deepest=5,
)
ACCOUNT = Account(
    spent_by=(("s", SOME),),
    held=MORE,
    raised=1,
    tab=TAB,
    is_charged=True,
    digest=KEY,
    nth=2,
    limited_ms=3,
    is_cached=False,
    fired_wall_ns=4,
    fired=5,
)
FROZEN = [
    (
        Envelope("s", "1", "auction", b"", 0, 0, 0, 0, 0, "", "", 0, "", "", bounds=BOUNDS),
        "dc0023a173a131a761756374696f6ec4000000000000a0a000a0a090a0c0a090c29d84a472617465933ca674"
        "6f6b656e73cd03e8a863616368655f6d7301a7726573657276659401020304a7726570656174730203919894"
        "05060708c3a170a174c2c2c20004a17205c090c0c0a0a090c2a09000a000c400c000c400c0c0c40090",
    ),
    (
        AccountsRecorded((("t", ACCOUNT),)),
        "92ae7461736b732e6163636f756e74739192a174dc002d9192a1739401020304940506070801980194010203"
        "04029405060708810394010203049400000000940000000000c3c4106b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b"
        "0203c20405c0c2a0a0c2de000000a0940000000000009400000000c0909400000000909400000000a0c09094"
        "00000000940000000094000000009400000000c0c2c2c2c000c09090c400",
    ),
    (
        ScheduleState(True, b"\x80", (QueuedRun(1, "t"),), 2, "l", ("r",), (3, 4)),
        "97c3c40180919201a17402a16c91a172920304",
    ),
    (
        Terms(delay_ms=1, at_ms=2, budget=SOME, ask=True, repeats=3, depth=4),
        "86a864656c61795f6d7301a561745f6d7302a66275646765749401020304a361736bc3a77265706561747303"
        "a5646570746804",
    ),
    (
        Report(number=9, spent=SOME, open=(8, 9), most=MORE),
        "990994010203049208099405060708c0c4009400000000c2c0",
    ),
    (
        Report(9, SOME, (), extras=Extras(MORE, (("m", 2),), SOME)),
        "9909940102030490c0c0c4009400000000c29394050607089192a16d029401020304",
    ),
    (BookingWanted(rate=RATE, amount=1, unused_ms=2), "93933ca6746f6b656e73cd03e80102"),
    (
        Balance(spent=SOME, held=MORE, raised=1, since_ms=2, changed_ms=(3, 0, 0, 0)),
        "86a57370656e749401020304a468656c649405060708a672616973656401a873696e63655f6d7302aa636861"
        "6e6765645f6d739403000000aa756e646f5f7370656e749400000000",
    ),
    (
        Change(
            statements=(Statement(1, 2, (3, 4), 5, 6, Sums(SOME, (-1, 0, 0, 0))),), sources=(1,)
        ),
        "82aa73746174656d656e7473919601029203040506949401020304"
        "94ff00000094000000009400000000a7736f75726365739101",
    ),
    (
        Schedule(name="n", cron="@daily", skill="s", input=SEVEN),
        "de0013a46e616d65a16ea463726f6ea6406461696c79a5736b696c6ca173a5696e70757407a47a6f6e65a355"
        "5443a66d6973736564a46f6e6365a87265706c61636573c0a776657273696f6ea0aa74696d656f75745f6d73"
        "00ab646561646c696e655f6d7300a772657472696573c0a87072696f7269747900a8726571756972657390a9"
        "6578636c7573697665c0a76261636b6f666690a97072696e636970616ca0a57465726d73c0a76f7665726c61"
        "70a5616c6c6f77a47461677390",
    ),
    (
        CacheWanted(key=KEY, round=1),
        "93b27461736b732e63616368652d77616e746564c4106b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b01",
    ),
    (
        CacheTold(key=KEY, round=1, is_busy=False, left_ms=2, value=SEVEN, confidence=3),
        "99b07461736b732e63616368652d746f6c64c4106b6b6b6b6b6b6b6b6b6b6b6b6b6b6b6b01c2020703a090",
    ),
    (
        PartsWanted(request=1, task="t", attempt=2, take=3, count=4),
        "96b27461736b732e70617274732d77616e74656401a174020304",
    ),
    (
        PartsTold(request=1, task="t", attempt=2, take=3, first=4, parts=(SEVEN,), is_replay=True),
        "99b07461736b732e70617274732d746f6c6401a1740203049107c390",
    ),
    (
        PartsElsewhere(request=1, peer=b"p" * 32),
        "93b57461736b732e70617274732d656c7365776865726501c420" + "70" * 32,
    ),
    (
        StatedOptions(timeout=False, retries=True, backoff=False, requires=("eu",)),
        "96c2c3c291a26575c2c2",
    ),
]


@pytest.mark.parametrize(("now", "then"), FROZEN, ids=[type(now).__name__ for now, _ in FROZEN])
def test_the_bytes_stay_as_they_are(now: msgspec.Struct, then: str) -> None:
    assert msgspec.msgpack.decode(bytes.fromhex(then), type=type(now)) == now
    assert encode(now).hex() == then


def test_records_without_their_newest_field_are_read() -> None:
    envelope = FROZEN[0][0]
    older = encode(msgspec.structs.astuple(envelope)[:21])
    assert msgspec.msgpack.decode(older, type=Envelope) == envelope
    before_tokens = encode(msgspec.structs.astuple(envelope)[:25])
    assert msgspec.msgpack.decode(before_tokens, type=Envelope) == envelope
    budgets = [msgspec.structs.astuple(each)[:4] for each in BOUNDS.budgets]
    bounds = encode((BOUNDS.skill, 3, budgets, 4, "r", 5))
    assert msgspec.msgpack.decode(bounds, type=Bounds) == BOUNDS
    for length in (11, 18):
        account = encode(msgspec.structs.astuple(ACCOUNT)[:length])
        assert msgspec.msgpack.decode(account, type=Account) == ACCOUNT
    schedule = Schedule(name="n", cron="@daily", skill="s", input=SEVEN)
    fields = msgspec.structs.asdict(schedule)
    del fields["overlap"], fields["tags"]
    assert msgspec.msgpack.decode(encode(fields), type=Schedule) == schedule


def test_the_key_of_a_rate_holds_times_and_amounts() -> None:
    assert msgspec.msgpack.decode(bytes.fromhex("91920901"), type=Entries) == [(9, 1)]


def test_all_releases_give_a_call_the_same_digest() -> None:
    digest = call_digest("default", "s", "1", msgspec.Raw(encode({"b": 1, "a": 2})))
    assert digest.hex() == "b8f876578eda995c9a008d5996465801"


def test_an_account_that_says_nothing_of_sharing_and_redriving_is_read() -> None:
    account = Account(raised=1)
    older = encode(msgspec.structs.astuple(account)[:12])
    assert msgspec.msgpack.decode(older, type=Account) == account


def test_the_stated_options_of_mesh_version_9_are_still_read() -> None:
    then = msgspec.msgpack.decode(bytes.fromhex("94c2c3c291a26575"), type=StatedOptions)
    assert then == StatedOptions(retries=True, requires=("eu",))
    assert msgspec.msgpack.decode(bytes.fromhex("95c2c3c291a26575c2"), type=StatedOptions) == then
