"""The frozen rows and requests of topics."""

import msgspec
import pytest

from mesh.definitions.topic_format import Missed, TopicEvent
from protocols.tasks.rows.rows import PartitionRows
from protocols.topics import requests
from protocols.topics.log import Event, Log, LogHead, partition_of_topic
from protocols.topics.subscription import Progress, Subscription
from protocols.wire import encode
from tests.support.protocols.empty_rows import EMPTY

DATA, MISSED = msgspec.Raw(b"\x80"), Missed(1, 2, 3, 4, 5)
PROGRESS = Progress(
    number=1,
    skill="k",
    cursor=2,
    start_ms=3,
    held=4,
    ready=5,
    started=6,
    done=7,
    failed=8,
    missed=MISSED,
)
VIEW = requests.TopicView("t", LogHead(), (requests.SubscriptionView("s", PROGRESS, "w"),))
FROZEN = [
    (
        TopicEvent("t", "s", "i", 1, 2, "k", MISSED),
        "87a5746f706963a174ac737562736372697074696f6ea173a26964a169a66f666673657401a774696d655f6d"
        "7302a36b6579a16ba66d697373656485a5636f756e7401a5666972737402a46c61737403a873696e63655f6d"
        "7304a8756e74696c5f6d7305",
    ),
    (
        requests.Publish("t", (requests.NewEvent("i", "k", DATA),), "p", is_from_handler=True),
        "98ae746f706963732e7075626c697368a1749193a169a16b80a170c3c2c0c400",
    ),
    (requests.Published((1, 2)), "91920102"),
    (requests.ListTopics("t"), "92ab746f706963732e6c697374a174"),
    (
        requests.SetRetention("t", revision=1, retention_ms=2, retention_bytes=3),
        "95ad746f706963732e72657461696ea174010203",
    ),
    (requests.Unsubscribe("t", "s", 1), "94b2746f706963732e756e737562736372696265a174a17301"),
    (requests.AwaitSubscription("t", "s"), "93ac746f706963732e6177616974a174a173"),
    (
        requests.TopicList((VIEW,)),
        "919193a1749900000000ce240c8400ce3b9aca000000009194a1739b01a16b0203040506070885a5636f756e74"
        "01a5666972737402a46c61737403a873696e63655f6d7304a8756e74696c5f6d7305c0a177a0",
    ),
]
ROWS = {
    b"K/101180eb604ee6630e68e8cc2d11580d": "9201c40164",
    b"K/20663fa1c9145bedc4ea6a776b843572": "9202c40164",
    b"K/7145d1b34fe2d5050169c01116be01fa": "9200c40164",
    b"L/t\x000000000000000000": "98a161a16b0780a17007c0c400",
    b"L/t\x000000000000000001": "98a162a16b0780a17007c0c400",
    b"L/t\x000000000000000002": "98a163a16b0780a17007c0c400",
    b"S/t\x00s": "9b01a462696c6c03000101000100c0c0",
    b"T/t": "9900032707ce240c8400ce3b9aca00000700",
    b"W/0000000000000001h0000000000000002": "90",
    b"W/0000000000000001k61f5dc14830084d8dc2d1ebc02ef3dec": "920202",
    b"W/0000000000000001r0000000000000001": "",
    b"X/00000000000000097145d1b34fe2d5050169c01116be01fa": (
        "3731343564316233346665326435303530313639633031313136626530316661313031313830656236303465"
        "6536363330653638653863633264313135383064323036363366613163393134356265646334656136613737"
        "3662383433353732"
    ),
}


@pytest.mark.parametrize(("value", "frozen"), FROZEN, ids=[type(v).__name__ for v, _ in FROZEN])
def test_a_value_has_its_frozen_bytes(value, frozen):
    assert encode(value).hex() == frozen
    assert msgspec.msgpack.decode(bytes.fromhex(frozen), type=type(value)) == value


def test_a_topic_has_its_frozen_rows_and_partition():
    log = Log(PartitionRows(0, EMPTY, None), "t", LogHead())
    log.append([(Event(name, "k", 7, DATA, "p"), b"d") for name in "abc"], 9)
    subscription = Subscription(0, log, "s", Progress(1, "bill", 0))
    for offset in range(3):
        subscription.take(offset, "k")
    subscription.finish("k", True)
    subscription.save()
    log.save()
    rows = {key: value.hex() for key, value in log.rows.changes.items() if value is not None}
    assert rows == ROWS
    assert [partition_of_topic(name, 16) for name in "abc"] == [15, 0, 3]


def test_an_event_without_its_publishers_actors_is_read():
    assert msgspec.msgpack.decode(encode(("i", "k", 7, DATA, "p", 7)), type=Event).actors is None


@pytest.mark.parametrize(
    ("stored", "is_old_style"),
    [("9800032707ce240c8400ce3b9aca000007", False), ("9800032707ce240c8400cd09c40107", True)],
)
def test_a_head_of_mesh_version_13_is_read_with_its_terms(stored, is_old_style):
    head = msgspec.msgpack.decode(bytes.fromhex(stored), type=LogHead)
    assert (head.end, head.is_old_style) == (3, is_old_style)
