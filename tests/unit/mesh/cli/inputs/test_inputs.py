"""What people give a verb in its words, and through stdin."""

import io
import json
import sys

import pytest
import typer

from mesh.cli.inputs.arguments import mistaken_texts, parse_inputs, value_given, vector_given


def test_words_become_one_object():
    assert parse_inputs(["a=1", "b:=1", "c==", "d:=[1]"]) == {"a": "1", "b": 1, "c": "=", "d": [1]}


@pytest.mark.parametrize(
    ("word", "told"),
    [
        ("a:=1,5", "a number with a comma: write 1.5, or [1,5] for a list; for a text write a=1,5"),
        ("text:=hello", "'hello' is a text without quotes; for a text write text=hello"),
        ("t:=“hi”", "“ is not a JSON quotation mark: write \"; for a text write 't=“hi”'"),
        ("t:=it is", "for a text write 't=it is'"),
    ],
)
def test_what_is_no_json_is_told_what_to_type_instead(word, told):
    with pytest.raises(typer.BadParameter) as refused:
        parse_inputs([word])
    assert refused.value.message.endswith(told)


@pytest.mark.parametrize("text", ["5", '["é"]', '{"a": 1}'])
def test_json_that_was_given_as_text_is_told_how_to_write_it(text):
    told = json.dumps(text, ensure_ascii=False)
    hint = mistaken_texts(f'sum: xs: {told} is not of type "array"', [f"xs={text}"])
    assert hint == f"\n`xs={text}` is a text; for JSON write `xs:={text}`"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_value_from_stdin_has_no_mark(monkeypatch, encoding):
    def given(text, parse):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode(encoding))))
        return value_given("-", parse)

    assert given("é\r\n", parse=False) == "é\n"
    assert given('{"a": 1}\r\n', parse=True) == {"a": 1}


@pytest.mark.parametrize("text", ["1", '["a"]', "[true]", "[NaN]", "[1,", "[1e999]"])
def test_a_vector_is_a_list_of_numbers(text):
    assert vector_given("[1, 2.5]", "--embedding") == [1.0, 2.5]
    with pytest.raises(typer.BadParameter, match="not "):
        vector_given(text, "--embedding")
