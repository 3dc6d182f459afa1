"""A sensitive value of a task is masked wherever its steps repeat it."""

import base64

import pytest

from mesh.local.ipc.codec import encode_value
from mesh.local.values.sensitive import MASK
from mesh.runtime.local_server.views.step_masks import SEARCHED_BYTES, SECRETS_LIMIT, StepMasks
from mesh.runtime.local_server.views.step_rows import step_rows
from protocols.tasks.messages import ASK, NIL, NOTE, DetailsPage, MarkedValue, StepDetail, StepTold

SCHEMA = b'{"properties": {"secret": {"sensitive": true}}}'


def masks_of(secret, schema=SCHEMA):
    return StepMasks([MarkedValue(schema, encode_value({"user": "ann", "secret": secret}))])


@pytest.mark.parametrize(
    ("secret", "value", "shown"),
    [
        ("hunter22", {"hunter22": ["as hunter22!", "ann"]}, {MASK: [f"as {MASK}!", "ann"]}),
        ("hunter22", b"\x00hunter22\xff", MASK),
        ("hunter22", ["x" * SEARCHED_BYTES, "hunter22"], MASK),
        (4711, [4711, "pin 4711", 47], [MASK, f"pin {MASK}", 47]),
        ("no", ["no", "note"], [MASK, "note"]),
        (1, [1, True], [MASK, True]),
        (b"\xff\xfe", [b"\x00\xff\xfe", b"\x00"], [MASK, b"\x00"]),
        ({"keys": ["first", "second"]}, "first, second", f"{MASK}, {MASK}"),
        (True, {"user": "ann", "secret": True}, {"user": "ann", "secret": MASK}),
    ],
)
def test_a_value_is_shown_without_the_secret(secret, value, shown):
    assert masks_of(secret).value(encode_value(value)) == shown


PACKED = base64.b64encode(encode_value(["put", 7])).decode()


@pytest.mark.parametrize(
    ("fingerprint", "value", "shown"),
    [
        (b"", PACKED, MASK),
        (b"1a2b3c4d 5e6f ", PACKED, PACKED),
        (b"", "gYAB", "gYAB"),
        (b"", {"a": "hunter22", "chunks": ["hun", "ter22"]}, {"a": MASK, "chunks": MASK}),
        (b"", {"a": "ann", "chunks": ["a", "nn"]}, {"a": "ann", "chunks": ["a", "nn"]}),
    ],
)
def test_a_framework_shows_nothing_that_cannot_be_searched(fingerprint, value, shown):
    marked = (MarkedValue(b'{"sensitive":true}', encode_value("hunter22")),)
    told = StepTold("1", NOTE, "name", "done", encode_value(value), fingerprint=fingerprint)
    page = DetailsPage("task", (StepDetail(told, 1, 2, 0, "", NIL),), 0, marked)
    assert step_rows(page, bytes.hex)["steps"][0]["value"] == shown


@pytest.mark.parametrize(
    ("secret", "recorded", "shown"),
    [
        ("hunter22", '"ann", 7', '"ann", 7'),
        ('a "long" secret', r'"ann", "a \"long\" secret"', MASK),
        ("a long secret", '"ann", "a long sec…', MASK),
        ("a long secret", '"annabel", "a long…', '"annabel", …'),
        ("no", '"no"', MASK),
        (b"\xff" * 9, '"////////////"', MASK),
    ],
)
def test_arguments_are_shown_without_the_secret_or_its_beginning(secret, recorded, shown):
    assert masks_of(secret).arguments(recorded) == shown


@pytest.mark.parametrize(
    "masks",
    [StepMasks(None), masks_of(list(range(SECRETS_LIMIT + 1))), masks_of("x", b'"sensitive":true')],
    ids=["unknown", "too many", "no schema"],
)
def test_everything_is_masked_where_the_secrets_are_not_known(masks):
    assert (masks.value(encode_value("plain")), masks.arguments("1")) == (MASK, MASK)


@pytest.mark.parametrize(
    ("secret", "label", "shown"),
    [
        (None, "Refund card 4111-2222?", MASK),
        ("4111-2222", "Refund card 4111-2222?", f"Refund card {MASK}?"),
        ("4111-2222", "Refund 4111 to card 4111-22", f"Refund 4111 to card {MASK}"),
        ("12 High St\nLeeds", "Ship to 12 High St", f"Ship to {MASK}"),
        ("4111-2222", "Refund 4111 euros?", "Refund 4111 euros?"),
    ],
)
def test_the_name_of_a_question_shows_no_secret_of_its_text(secret, label, shown):
    marked = secret and (MarkedValue(b'{"sensitive":true}', encode_value(secret)),)
    step = StepDetail(StepTold("1", ASK, label, "done", NIL), 1, 2, 0, "", NIL)
    (row,) = step_rows(DetailsPage("task", (step,), 0, marked), bytes.hex)["steps"]
    assert row["name"] == shown
