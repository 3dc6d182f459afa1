"""What is no JSON Schema is told in a line, for it is shown to whoever wrote it."""

import json
from math import inf, nan

import pytest

from mesh.core.schemas import compile_schema
from mesh.definitions.limits import DEPTH_LIMIT, TooMuchWork


def test_an_invalid_schema_is_refused_in_one_line() -> None:
    with pytest.raises(ValueError, match=r'^properties\.at\.type: "nope" is not valid.*$') as error:
        compile_schema(b'{"properties": {"at": {"type": "nope"}}}')
    assert "\n" not in str(error.value)


def test_nan_and_infinity_count_as_numbers() -> None:
    check = compile_schema(b'{"type": "array", "items": {"type": "number"}}')
    assert check([1.0, nan, inf, -inf]) is None


def test_nan_and_infinity_are_not_integers_and_the_error_names_them() -> None:
    check = compile_schema(b'{"properties": {"n": {"type": "integer"}}}')
    assert check({"n": nan}) == 'n: NaN is not of type "integer"'
    assert check({"n": -inf}) == 'n: -Infinity is not of type "integer"'


@pytest.mark.parametrize("bound", ["minimum", "maximum"])
def test_nan_is_within_no_bound(bound: str) -> None:
    check = compile_schema(f'{{"type": "number", "{bound}": 7}}'.encode())
    assert check(nan) is not None
    assert (check(inf) is None) == (bound == "minimum")
    assert (check(-inf) is None) == (bound == "maximum")


def doubling(count):
    """Each definition asks for the next one twice."""
    definitions = {f"a{at}": {"allOf": [{"$ref": f"#/$defs/a{at + 1}"}] * 2} for at in range(count)}
    return {"$ref": "#/$defs/a0", "$defs": definitions | {f"a{count}": {"type": "object"}}}


@pytest.mark.parametrize(
    "schema",
    [
        doubling(30),
        {"items": doubling(0) | {"$defs": {}}} | doubling(20),
        json.loads('{"unevaluatedProperties":false,"allOf":[' * 10 + "{}" + "]}" * 10),
    ],
)
def test_a_schema_that_is_too_expensive_for_every_value_is_refused(schema):
    with pytest.raises(ValueError, match="more than 65,536 steps"):
        compile_schema(json.dumps(schema).encode())


@pytest.mark.parametrize(
    ("schema", "why"),
    [
        ({"$ref": "#"}, "refers to itself"),
        ({"$ref": "#/$defs/a", "$defs": {"a": {"not": {"$ref": "#"}}}}, "refers to itself"),
        (json.loads('{"not":' * 300 + "{}" + "}" * 300), "nested deeper than 256"),
    ],
)
def test_a_schema_with_a_reference_loop_is_refused(schema, why):
    with pytest.raises(ValueError, match=why):
        compile_schema(json.dumps(schema).encode())


def test_a_schema_that_is_nested_too_deeply_is_refused():
    with pytest.raises(ValueError, match="nested"):
        compile_schema(b'{"not":' * 100_000 + b"{}" + b"}" * 100_000)


TREE = {
    "$ref": "#/$defs/Node",
    "$defs": {
        "Node": {
            "type": "object",
            "properties": {
                side: {"anyOf": [{"$ref": "#/$defs/Node"}, {"type": "null"}]}
                for side in ("left", "right")
            },
        }
    },
}
OPERATIONS = ("add", "subtract", "multiply", "negate")
FORMULA = {
    "anyOf": [{"$ref": f"#/$defs/{each}"} for each in OPERATIONS] + [{"type": "number"}],
    "$defs": {
        each: {
            "type": "object",
            "properties": {"do": {"const": each}, "left": {"$ref": "#"}, "right": {"$ref": "#"}},
            "required": ["do"],
        }
        for each in OPERATIONS
    },
}


def nested(depth, inner, **more):
    value = inner
    for _ in range(depth):
        value = {**more, "left": value}
    return value


def test_a_tree_is_checked_as_deep_as_a_value_may_be():
    check = compile_schema(json.dumps(TREE).encode())
    assert check(nested(DEPTH_LIMIT - 1, None)) is None
    assert check(nested(DEPTH_LIMIT - 1, 7)) is not None


def test_a_value_that_is_too_expensive_to_check_is_left_to_the_agent():
    check = compile_schema(json.dumps(FORMULA).encode())
    assert check(nested(5, 1, do="add")) is None
    assert check(nested(5, "one", do="add")) is not None
    with pytest.raises(TooMuchWork):
        check(nested(60, 1, do="negate"))


@pytest.mark.parametrize(
    "elements",
    [{"enum": [number + 0.5 for number in range(600)]}, {"const": [[0.5] * 600]}],
)
def test_many_comparisons_with_large_constants_are_left_to_the_agent(elements):
    check = compile_schema(json.dumps({"items": elements}).encode())
    right = elements["enum"][-1] if "enum" in elements else elements["const"]
    assert check([right] * 20) is None
    with pytest.raises(TooMuchWork):
        check([right] * 100_000)


def test_one_value_is_compared_with_any_number_of_constants():
    numbers = [number + 0.5 for number in range(5_000)]
    check = compile_schema(json.dumps({"enum": numbers}).encode())
    assert check(numbers[-1]) is None
    assert check(0.25) is not None


def test_plain_choices_are_checked_however_many_there_are():
    names = [f"name-{number}" for number in range(2_000)]
    check = compile_schema(json.dumps({"items": {"enum": names}}).encode())
    assert check(names * 100) is None


def test_a_large_pattern_is_not_matched_with_long_texts():
    check = compile_schema(b'{"items": {"pattern": "^(x|yz){1,2000}$"}}')
    assert check(["x" * 2_000]) is None
    assert check(["x" * 2_001]) is not None
    with pytest.raises(TooMuchWork):
        check(["x" * 40_000] * 2)
    assert compile_schema(b'{"pattern": "^[a-z]+$"}')("x" * 1_000_000) is None


def test_the_wrong_element_of_a_long_list_is_found_and_named():
    number = {"anyOf": [{"type": "array", "items": {"type": "number"}}, {"type": "null"}]}
    check = compile_schema(json.dumps({"properties": {"rows": {"items": number}}}).encode())
    rows = [[1, 2]] * 100_000
    rows[77_777] = [1, "two"]
    assert "rows.77777" in check({"rows": rows})


def test_a_long_list_of_invalid_elements_reports_only_the_first_errors():
    check = compile_schema(b'{"properties": {"x": {"items": {"type": "integer"}}}}')
    assert check({"x": ["1"] * 200_000}).startswith('x.0: "1" is not of type "integer"; x.1:')


def test_a_large_value_that_is_invalid_only_as_a_whole_is_refused_without_a_place():
    check = compile_schema(b'{"items": {"type": "integer"}, "maxItems": 150000}')
    assert check([1] * 150_000) is None
    assert "too large to show where" in check([1] * 150_001)


@pytest.mark.parametrize("is_optional", [False, True])
@pytest.mark.parametrize(
    ("field", "value", "advice"),
    [
        ({"type": "string", "format": "decimal"}, 100, "give a decimal as a Decimal, or as text"),
        ({"type": "number"}, "1.5", "a schema sees a Decimal as text"),
        ({"type": "string"}, 100, ""),
        ({"type": "number"}, "much", ""),
    ],
)
def test_a_fault_says_that_a_decimal_is_text_to_a_schema(field, value, advice, is_optional):
    field = {"anyOf": [field, {"type": "null"}]} if is_optional else field
    schema = {"properties": {"v": {"$ref": "#/$defs/V"}}, "$defs": {"V": field}}
    fault = compile_schema(json.dumps(schema).encode())({"v": value})
    assert advice in fault
    assert ("Decimal" in fault) == bool(advice)
