"""Forms from schemas, and values in words."""

from typing import Annotated, Literal

import msgspec
import pytest

from mesh.local.values.sensitive import MASK, Sensitive
from mesh.web.fields import FIELDS_LIMIT, fields_of, value_of
from mesh.web.wording import LINE_LIMIT, TEXT_LIMIT, duration, line, whole


class Order(msgspec.Struct):
    pin: Annotated[str, Sensitive]
    count: int
    note: str | None
    size: Literal["s", "m"] = "m"
    is_gift: bool = False
    tags: list[str] = []


FIELDS = fields_of(msgspec.json.schema(Order), "Order", {"pin": MASK, "count": 2**60 + 1})


def test_each_property_is_a_field_of_its_kind_and_reads_back():
    assert [it.kind for it in FIELDS] == ["text", "number", "text", "choice", "choice", "json"]
    assert (FIELDS[0].is_sensitive, FIELDS[0].text) == (True, "")
    value = value_of(FIELDS, ["007", *(it.text for it in FIELDS[1:-1]), ""])
    assert value == {"pin": "007", "count": 2**60 + 1, "note": None, "size": "m", "is_gift": False}


@pytest.mark.parametrize(
    ("at", "typed", "said"),
    [
        (0, "", "pin: this field is required"),
        (1, "two", "count: 'two' is not a number"),
        (5, "[", "tags: "),
        (5, f'["{MASK}"]', "tags: put the real value"),
    ],
)
def test_what_cannot_be_read_is_named(at, typed, said):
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
def test_what_fits_no_fields_is_edited_as_json(schema):
    (field,) = fields_of(schema, "Inputs", {"1": [2]})
    assert value_of([field], [field.text]) == {"1": [2]}


def test_values_are_cut_and_say_so():
    assert whole("x" * (TEXT_LIMIT + 7)).endswith("x\n… and 7 more characters")
    assert line("x" * 999) == "x" * LINE_LIMIT + "…"
    assert line({"a": [float("nan"), b"\0"]}) == '{"a": ["NaN", "AA=="]}'
    assert [*map(duration, (-1, 0.0012, 12.3, 5400))] == ["0 ms", "1.2 ms", "12 s", "1.5 h"]
