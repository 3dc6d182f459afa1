"""Forms from schemas, and values in words."""

from dataclasses import dataclass
from datetime import date
from typing import Annotated, Any, Literal

import msgspec
import pytest
from msgspec import UNSET

from mesh.local.values.sensitive import MASK, Sensitive
from mesh.web.fields import FIELDS_LIMIT, fields_of, value_of
from mesh.web.wording import LINE_LIMIT, TEXT_LIMIT, duration, line, literal, whole


class Order(msgspec.Struct):
    pin: Annotated[str, Sensitive]
    count: int
    note: str | None
    size: Literal["s", "m"] = "m"
    is_gift: bool = False
    tags: list[str] = []


@dataclass
class Parcel:
    weight: int
    is_fragile: bool = False
    sent: date | None = None


class Delivery(msgspec.Struct):
    parcels: list[Parcel]
    on: date
    notes: dict[str, str] = {}


class Options(msgspec.Struct):
    greeting: str = "hello"
    nickname: str | None = "none"
    is_gift: bool | None = True
    count: int = 1
    limit: float | None = None
    extra: Any = UNSET


GIVEN = {"pin": MASK, "count": 2**60 + 1}
FIELDS = fields_of(msgspec.json.schema(Order), "Order", GIVEN, may_be_masked=True)
OPTIONS = {it.name: it for it in fields_of(msgspec.json.schema(Options), "Options")}


def test_each_property_is_a_field_of_its_kind_and_reads_back():
    assert [it.kind for it in FIELDS] == ["text", "number", "text", "choice", "choice", "json"]
    assert (FIELDS[0].is_sensitive, FIELDS[0].text) == (True, "")
    assert value_of(FIELDS, ["007", *(it.text for it in FIELDS[1:])]) == {
        "pin": "007", "count": 2**60 + 1, "note": None, "size": "m", "is_gift": False, "tags": [],
    }  # fmt: skip


def test_a_field_that_is_cleared_never_gives_its_default():
    cleared = {name: it.read("") for name, it in OPTIONS.items() if name != "count"}
    assert cleared == {
        "greeting": "", "nickname": None, "is_gift": None, "limit": None, "extra": UNSET,
    }  # fmt: skip
    with pytest.raises(ValueError, match="count: this field cannot be empty"):
        OPTIONS["count"].read("")
    assert (OPTIONS["is_gift"].may_be_empty, FIELDS[4].may_be_empty) == (True, False)


@pytest.mark.parametrize(
    ("name", "typed", "value"),
    [
        ("count", "9007199254740993.0", 9007199254740993),
        ("count", "1.23456789012345e18", 1234567890123450000),
        ("extra", "[9007199254740993.0, 1.0, 1e30]", [9007199254740993, 1.0, 1e30]),
        ("limit", "0.10000000000000001", 0.1),
        ("limit", "-Infinity", float("-inf")),
    ],
)
def test_a_number_keeps_its_digits(name, typed, value):
    assert repr(OPTIONS[name].read(typed)) == repr(value)


@pytest.mark.parametrize("typed", ["0.12345678901234567891", "1e-999", "1e999", "1e-" + "9" * 30])
def test_a_number_that_would_be_rounded_is_refused(typed):
    with pytest.raises(ValueError, match=r"more digits|too large|out of range"):
        OPTIONS["limit"].read(typed)


@pytest.mark.parametrize(
    ("value", "shown"),
    [("42", '"42"'), (42, "42"), ("", '""'), ("[1]", '"[1]"'), ("NaN", '"NaN"'), ("4 2", "4 2")],
)
def test_a_text_does_not_look_like_another_value(value, shown):
    assert line(literal(value)) == shown


@pytest.mark.parametrize(
    ("at", "typed", "said"),
    [
        (0, "", "pin: this field is required"),
        (1, "two", "count: 'two' is not a number"),
        (5, "[", "tags: "),
        (5, f'["{MASK}"]', "tags: put the real value"),
    ],
)
def test_an_invalid_input_is_refused_with_the_name_of_its_field(at, typed, said):
    with pytest.raises(ValueError, match=said):
        FIELDS[at].read(typed)


@pytest.mark.parametrize(
    "schema",
    [
        None,
        {"$ref": "#/$defs/a", "$defs": {"a": {"$ref": "#/$defs/a"}}},
        {"properties": {"other": {}}},
        {"properties": {str(number): {} for number in range(FIELDS_LIMIT + 1)}},
    ],
)
def test_a_value_that_fits_no_fields_is_edited_as_json(schema):
    (field,) = fields_of(schema, "Inputs", {"1": [2]})
    assert value_of([field], [field.text]) == {"1": [2]}


def test_long_values_are_cut_with_a_note():
    assert whole("x" * (TEXT_LIMIT + 7)).endswith("x\n… and 7 more characters")
    assert line("x" * 999) == "x" * LINE_LIMIT + "…"
    assert line({"a": [float("nan"), b"\0"]}) == '{"a": [NaN, "AA=="]}'
    assert [*map(duration, (-1, 0.0012, 12.3, 5400))] == ["0 ms", "1.2 ms", "12 s", "1.5 h"]


@pytest.mark.parametrize(
    ("parcels", "on", "fault"),
    [
        ('[{"weight": 1, "is_fragil": true}]', "2027-02-28", "parcels.0: .*'is_fragil'"),
        ('[{"weight": 1}]', "2027-02-30", 'on: "2027-02-30" is not a "date"'),
        ('[{"weight": 1, "sent": "soon"}]', "2027-02-28", "parcels.0.sent: "),
        ('[{"weight": 1, "weight": 2}]', "2027-02-28", "'weight' comes twice"),
    ],
)
def test_a_form_refuses_the_mistakes_that_a_peer_lets_through(parcels, on, fault):
    fields = fields_of(msgspec.json.schema(Delivery), "")
    with pytest.raises(ValueError, match=fault):
        value_of(fields, [parcels, on, "{}"])
    assert value_of(fields, ['[{"weight": 1}]', "2027-02-28", '{"any": "key"}'])["notes"]


def test_a_masked_value_does_not_fall_back_to_its_default():
    given = {"nickname": MASK}
    fields = fields_of(msgspec.json.schema(Options), "", given, may_be_masked=True)
    with pytest.raises(ValueError, match="nickname: this field is required"):
        value_of(fields, [field.text for field in fields])
