"""Text, JSON and TOML as people save and type them."""

import io

import pytest

from mesh.local.parsing.texts import (
    NotText,
    lines_of,
    parse_json,
    parse_toml,
    read_at_most,
    text_of,
)


def streamed(data):
    return "".join(piece for _, piece in lines_of(io.BufferedReader(io.BytesIO(data)), 4))


ENCODINGS = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]


@pytest.mark.parametrize("read", [text_of, streamed])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_a_text_reads_the_same_in_every_detectable_encoding(read, mark, encoding):
    """This pins `json.detect_encoding`, which Python does not document."""
    for text in ("naïve 网\n😀", "ab", ""):
        assert read((mark + text).encode(encoding)) == text


@pytest.mark.parametrize("read", [text_of, streamed])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_invalid_bytes_are_refused_by_their_line_and_nothing_is_quoted(read, mark, end, encoding):
    # In UTF-16 and UTF-32, Ċ has the byte of a line feed.
    data = f"{mark}aĊ{end}{end}hush\ud800{end}last".encode(encoding, "surrogatepass")
    name = encoding[:6].upper()
    with pytest.raises(NotText, match=f"^line 3 is not valid {name}: save the file as UTF-8$"):
        read(data)


def test_the_lines_before_an_invalid_one_are_given():
    lines = lines_of(io.BufferedReader(io.BytesIO("first\ncafé\n".encode("latin-1"))), 100)
    assert next(lines) == (1, "first\n")
    with pytest.raises(NotText, match="line 2 "):
        next(lines)


def test_a_text_that_does_not_end_is_refused_at_the_limit():
    class Endless(io.BytesIO):
        def read(self, size=-1):
            assert size >= 0, "this would never end"
            return b"y" * size

    assert read_at_most(io.BytesIO(b"1234"), 4) == b"1234"
    with pytest.raises(ValueError, match="larger than the limit of 4 bytes"):
        read_at_most(Endless(), 4)


@pytest.mark.parametrize(
    ("text", "word"),
    [
        ("1,5", r"a number with a comma: write 1\.5, or \[1,5\] for a list"),
        ("1,000", r"write 1\.000, or 1000 without it"),
        ("hello", "'hello' is a text without quotes"),
        ("“hello”", '“ is not a JSON quotation mark: write "'),
        ('{"a": «b»}', '« is not a JSON quotation mark: write "'),
        ("{'a': True}", 'write {"a": true}'),
        ("None", "write null"),
        ('{"text": "last",}', 'write {"text": "last"}'),
        ('{"text": true,}', "a comma before } at column 15"),
        ("{a: 1}", "no quotes around a: .*single quotes"),
        ("", "it is empty"),
        ('{"text": "c\n', "it is cut off within a text, at column 12"),
        ('{"text": "a\nb"}', r"a text holds a control character at column 12: write \\n"),
        ('{"a": 1\n"b": 2}', "^line 2: "),
        ('{"a": 1, "b": 2, "a": 1}', "the key 'a' comes twice in one object"),
        ('[{"x": {"a": 1, "a": 2}}]', "the key 'a' comes twice"),
        ("NaN", "NaN is not a JSON number"),
        ('{"max": -Infinity}', "-Infinity is not a JSON number"),
        ("1e400", "1e400 is too large for a float"),
        ("[" * 100_000, "nested too deep"),
        ("\n\n[" + "9" * 4301 + "]\n1", "a whole number of more than 4300 digits"),
    ],
)
def test_invalid_json_is_refused_with_its_cause_and_what_to_write(text, word):
    with pytest.raises(ValueError, match=word) as told:
        parse_json(text)
    assert "\n" not in str(told.value)


def test_valid_json_is_parsed_unchanged():
    assert parse_json(' {"a": [1, 2.5, -0.0, 1e3, null, true, "“é”"]}\r\n') == {
        "a": [1, 2.5, -0.0, 1000.0, None, True, "“é”"]
    }


@pytest.mark.parametrize(
    ("data", "word"),
    [
        (b"a = 1\nb = x\n", "line 2, column 5"),
        (b"a = 1\nb = " + b"[" * 5000, "line 2: nested too deep"),
        (b"a = 1\nb = " + b"9" * 4301, "line 2: a whole number of more than 4300 digits"),
        (b"a = 1\nb = \xff", "line 2 is not valid UTF-8"),
    ],
)
def test_invalid_toml_is_refused_with_its_position(data, word):
    with pytest.raises(ValueError, match=word):
        parse_toml(data)


def test_toml_of_windows_is_read():
    assert parse_toml('a = "é"\r\n'.encode("utf-16")) == {"a": "é"}
