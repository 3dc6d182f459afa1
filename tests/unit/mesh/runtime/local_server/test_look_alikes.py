"""Answers that are two, and look like one."""

import pytest

from mesh.runtime.local_server.views.certificates import look_alikes


@pytest.mark.parametrize(
    ("one", "other", "difference"),
    [
        ("42", 42, "one is a text, the other a number"),
        ("true", True, "one is a text, the other true or false"),
        ("10²", "102", "one has '²' (superscript two) where the other has '2' (digit two)"),
        ("ship", "\N{CYRILLIC SMALL LETTER DZE}hip", "one has 's' (latin small letter s) where"),
        ("5!", "5", "only one has '!' (exclamation mark)"),
        ("mW", "MW", "one has 'm' (latin small letter m) where the other has 'M'"),
        ({"a": "1"}, {"a": 1}, "one has '\"1\"' (quotation mark, digit one"),
        (["x"], "x", "one is a list, the other a text"),
    ],
)
def test_the_difference_between_two_similar_answers_is_described(
    one: object, other: object, difference: str
) -> None:
    (pair,) = look_alikes([one, "something else", other])
    assert pair["answers"] == [one, other]
    assert pair["difference"].startswith(difference)


def test_what_anybody_can_see_is_not_explained() -> None:
    assert look_alikes(["ship", "hold", 1, 2, None, [], {}, "👍", "👎"]) == []
