"""A model's Markdown is formatted, and can neither run nor load anything."""

import re

import pytest

from mesh.web.markdown import rendered

ANSWER = """\
## Plan

Use **an index** and `EXPLAIN`, as [the manual](https://example.org/a_b) says.

| Fix | Cost |
|---|--:|
| index | 1 |

```sql
select 2 * 3 < 7
```
"""


def test_the_usual_markup_is_formatted():
    html = rendered(ANSWER)
    for part in ("<h2>Plan", "<strong>an index<", "<code>EXPLAIN<", "<td>index<", "3 &lt; 7"):
        assert part in html
    assert 'href="https://example.org/a_b"' in html
    assert 'rel="noopener noreferrer"' in html


@pytest.mark.parametrize(
    "text",
    [
        "<script>hit()</script>", "<img src=x onerror=hit()>", "<!-- hidden -->",
        "[a](javascript:hit())", "[a](JaVaScRiPt:hit())", "[a](java&#115;cript:hit())",
        "<javascript:hit()>", "[a](data:text/html,b)", "![a](data:image/png;base64,AAAA)",
        "[a](/?token=b)", "[a](//example.org)", "[a](http:/sign-out)", "[a]: https://example.org",
    ],
)  # fmt: skip
def test_html_and_other_addresses_stay_text(text):
    html = rendered(text)
    assert re.findall(r"<(\w+)", html) == ["p"]
    assert len(html) >= len(f"<p>{text}</p>") - len("&#115;")


def test_an_image_is_a_link_and_its_text_cannot_leave_it():
    html = rendered('![<b>"x](https://example.org/a.png?"onload=hit)')
    assert re.findall(r"<(\w+)", html) == ["p", "a"]
    assert "[image: &lt;b&gt;&quot;x]" in html
    assert '"onload' not in html
    assert rendered("[![a](https://example.org/a.png)](https://example.org)").count("<a ") == 1


def test_a_structured_answer_is_shown_as_it_is():
    assert rendered('[\n  "*a*\\\\ <b>"\n]') == "<pre>[\n  &quot;*a*\\\\ &lt;b&gt;&quot;\n]</pre>"


@pytest.mark.parametrize(
    ("text", "html"),
    [
        ("Use **an in", "Use <strong>an in</strong>"),
        ("Use **an index*", "Use <strong>an index</strong>"),
        ("Use **", "Use"),
        ("Use `EXP", "Use <code>EXP</code>"),
        ("Use `EXPLAIN`", "Use <code>EXPLAIN</code>"),
        ("See [the manual](https://exa", "See the manual"),
        ("It is 2 * 3", "It is 2 * 3"),
    ],
)
def test_a_growing_answer_shows_no_marks_that_are_about_to_close(text, html):
    assert rendered(text, is_growing=True) == f"<p>{html}</p>\n"


def test_an_answer_shows_no_stray_marks_at_any_moment_and_ends_as_a_finished_one():
    for end in range(len(ANSWER)):
        html = rendered(ANSWER[:end], is_growing=True)
        assert not re.search(r"\*\*|\]\(|\|", html), ANSWER[:end]
    assert rendered(ANSWER, is_growing=True) == rendered(ANSWER)
    assert "**" in rendered("Use **an in")


@pytest.mark.parametrize(
    "text",
    [
        "100*100/400*56", "2**3 + 4**5", "(a+b)*(c+d)*(e)", "x*y*z", "3*-2*-1", "Edit __init__.py",
        "| a | b |\n|---|---|\n| x|y | 17 |",
    ],
)  # fmt: skip
def test_characters_that_belong_to_the_answer_are_not_lost(text):
    assert re.sub(r"<\w+>|</\w+>", "", rendered(text)).strip() == text


def test_emphasis_beside_a_formula_or_within_other_scripts_still_works():
    assert "<strong>2*3</strong> is <em>6</em>" in rendered("**2*3** is *6*")
    assert "中<strong>文</strong>字" in rendered("中**文**字")


def test_the_items_of_a_list_keep_their_numbers():
    assert re.findall(r'<li value="(\d+)"', rendered("2. no\n4. yes\n   - really")) == ["2", "4"]
