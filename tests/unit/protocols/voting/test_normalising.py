"""Free answers: which are the same vote, and which are none."""
# ruff: noqa: RUF001 - characters that look alike are what this is about

import hashlib
import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh.definitions.equal_answers import same_text
from protocols.voting.normalising import (
    ANSWER_LIMIT,
    EXACT,
    NUMBER,
    NUMBER_1,
    TEXT,
    TEXT_1,
    NoAnswer,
    choice_of,
    is_number,
    normalised,
    number,
    number_value,
    option,
)
from protocols.voting.rules import number_of
from protocols.wire import encode

SAME = [
    ("Yes.", "  yes "),
    ("New  York", "new york\n"),
    ("é", "e\u0301"),
    ("はい。", "はい"),
    ("ＹＥＳ！", "yes!"),
    ("４２", "42"),
    ("ｶﾞｽ", "ガス"),
    ("it’s “fine”", 'it\'s "fine"'),
    ("\N{MINUS SIGN}5", "-5"),
    ("5 \N{MICRO SIGN}m", "5 \N{GREEK SMALL LETTER MU}m"),
    ("ΟΔΟΣ", "οδος"),
    ("STRAẞE", "straße"),
    ("5 PM", "5 pm"),
    ("\ufeffship\u200b", "ship"),
    ("❤\ufe0f", "❤"),
    ("a\r\nb", "a  \nb"),
    (1, 1.0),
    (2.0**60, 2**60),
    (-0.0, 0),
    ({"b": 1, "a": ["X."]}, {"a": ["x"], "b": 1.0}),
    ((1, 2), [1, 2]),
]
OTHER = [
    *[("10²", "102"), ("2⁵", "25"), ("H₂O", "H2O"), ("½", "1⁄2"), ("①", "1"), ("ﬁ", "fi")],
    *[("5!", "5"), ("ship?", "ship"), ("-5", "5"), ("3.5", "35"), ("!x", "x"), ("x'", "x")],
    *[("C++", "C"), ("C#", "C"), ("1,000", "1000"), ("1,5", "1.5"), (">5", "5"), ("50%", "50")],
    *[("$5", "€5"), ("👍", "👎"), ("👍", "👍🏽"), ("a b", "ab"), ("[1]", "1"), ("Wait...", "wait")],
    *[("Maße", "Masse"), ("ılık", "ilik"), ("İ", "i"), ("٤٢", "42"), ("é", "e"), ("5 mW", "5 MW")],
    *[("5 Mb", "5 MB"), ("if a:\n  b\nc", "if a:\n  b\n  c"), ("ls .", "ls"), ("a\u202eb", "ab")],
    *[("yes", "yes, but"), (1, True), (0, False), (1, "1"), ([1, 2], [2, 1]), ({"a": 1}, {"A": 1})],
    *[(0.1, 0.2), (2**53, 2**53 + 1), (2.0**53, 2**53 + 1), (b"a", "a")],
]


@pytest.mark.parametrize(("one", "other"), SAME)
def test_what_people_would_call_the_same_is_one_vote(one: object, other: object) -> None:
    assert normalised(one) == normalised(other)


@pytest.mark.parametrize(("one", "other"), OTHER)
def test_answers_with_other_differences_stay_separate_votes(one: object, other: object) -> None:
    assert normalised(one) != normalised(other)


SIGNS = "aB5 .!-²½ßµİﬁ。５🙂é'\n"


@given(st.text(SIGNS) | st.text(max_size=20))
def test_the_form_of_a_form_is_that_form(text: str) -> None:
    assert same_text(same_text(text)) == same_text(text)


@given(st.text(SIGNS, min_size=1), st.data())
def test_no_letter_digit_or_sign_can_be_left_out(text: str, data: st.DataObject) -> None:
    text = text.strip().removesuffix(".").removesuffix("。") + "x"
    place = data.draw(st.sampled_from([n for n, each in enumerate(text) if not each.isspace()]))
    assert same_text(text[:place] + text[place + 1 :]) != same_text(text)


def test_ballots_of_earlier_versions_are_answered_by_their_own_rule() -> None:
    assert normalised("10² Ja!", TEXT_1) == normalised("102 ja", TEXT_1) == b"\xa6102 ja"
    assert normalised(2.0**60, TEXT_1) != normalised(2**60, TEXT_1)
    assert number(0.1234564, NUMBER_1) == number(0.123456, NUMBER_1)
    assert number_value(number(-1.5, NUMBER_1)) == -1.5
    with pytest.raises(NoAnswer):
        number(10**13, NUMBER_1)


def test_an_exact_answer_keeps_its_letters() -> None:
    assert normalised("Yes.", EXACT) != normalised("yes", EXACT)
    assert normalised({"b": 1, "a": 2}, EXACT) == normalised({"a": 2, "b": 1}, EXACT)


@pytest.mark.parametrize(
    "answer",
    [None, math.nan, [math.inf], object(), {1: 2}, 2**64, "x" * ANSWER_LIMIT, "\ud800"],
)
def test_what_is_no_answer_abstains(answer: object) -> None:
    with pytest.raises(ValueError, match=r"answer|value|surrogates"):
        normalised(answer)


def test_an_answer_nested_too_deep_abstains() -> None:
    deep: object = 1
    for _ in range(40):
        deep = [deep]
    with pytest.raises(NoAnswer, match="deeper"):
        normalised(deep)


def test_an_answer_that_is_no_option_abstains() -> None:
    options = (normalised("ship"), normalised("hold"))
    assert option("Ship.", options) == options[0]
    assert option("ship", ()) == options[0]
    with pytest.raises(NoAnswer, match="none of the options"):
        option("wait", options)


@pytest.mark.parametrize(
    "answer",
    ["", " \n", "...", "…", "?", "-", "+", "。", [""], {"verdict": None}, {"a": ["", "?"]}],
)
def test_who_says_nothing_abstains(answer: object) -> None:
    for folding in (EXACT, TEXT_1, TEXT):
        with pytest.raises(NoAnswer, match="neither a word nor a number"):
            option(answer, (), folding)


@pytest.mark.parametrize("answer", [0, False, "0", "👍", "²", "€", [], {}, {"found": []}, ["", 0]])
def test_a_number_a_sign_and_an_empty_list_say_something(answer: object) -> None:
    assert option(answer, ()) == normalised(answer)


def test_signs_alone_count_where_they_are_options() -> None:
    options = (normalised("+"), normalised("-"))
    assert option("-", options) == options[1]
    with pytest.raises(NoAnswer, match="neither a word"):
        option("?", options)


@pytest.mark.parametrize(
    "answer", [3e-7, -1.5, 3, 0, 5e-324, 1.7e308, 2**53 + 1, 2**64 - 1, -(2**63), 10**13, 0.1]
)
def test_a_number_is_voted_for_as_it_is(answer: float) -> None:
    choice = number(answer)
    assert number_value(choice) == answer
    assert type(number_value(choice)) is type(answer)
    assert is_number(choice, NUMBER)
    assert not is_number(choice, NUMBER_1)


def test_equal_numbers_are_one_vote() -> None:
    assert number(2) == number(2.0)
    assert number(-0.0) == number(0)
    assert number(1e18) == number(10**18)


@given(
    st.lists(st.floats(allow_nan=False, allow_infinity=False) | st.integers(-(2**63), 2**64 - 1))
)
def test_numbers_keep_their_order_as_choices(numbers: list[float]) -> None:
    choices = sorted(map(number, numbers), key=number_of)
    assert [number_value(choice) for choice in choices] == sorted(numbers)


@pytest.mark.parametrize(
    "choice", [b"", b"\xa13", b"\xcc\x03", encode(3.0), encode(math.nan), encode(math.inf), b"\xc3"]
)
def test_no_number_has_a_second_form(choice: bytes) -> None:
    assert not is_number(choice, NUMBER)


@pytest.mark.parametrize("answer", [True, "3", math.nan, math.inf, 2**64, None])
def test_what_is_no_number_abstains(answer: object) -> None:
    with pytest.raises(NoAnswer):
        number(answer)


def test_a_choice_is_a_hash_under_a_domain_of_its_own() -> None:
    text = normalised("yes")
    assert text == b"\xa3yes"
    assert choice_of(text) == hashlib.sha256(b"stigmesh/voting.answer/1\x00\xa3yes").digest()
