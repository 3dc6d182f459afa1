"""What a browser gets of a diff or a transcript."""

import unicodedata

import pytest

from mesh.web.excerpts import (
    BINARY,
    DIFF_CHARACTERS,
    LINES_LIMIT,
    TAIL_CHARACTERS,
    diff_excerpt,
    tail_of,
)

HEAD = "diff --git a/x b/x\nindex 1..2 100644\n--- a/x\n+++ b/x\n@@ -1 +1 @@\n"
PICTURE = "diff --git a/p b/p\nGIT binary patch\nliteral 1\nIcmZPo000310RR91\n\n"
ROOM = LINES_LIMIT - 4


@pytest.mark.parametrize(
    ("patch", "omitted"),
    [
        ("", ""),
        (HEAD + "+a\n" * ROOM, ""),
        (HEAD + "+a\n" * (ROOM + 1), "the last 1 line."),
        (HEAD + "+a\n" * (ROOM + 1) + "+no end of line", "the last 2 lines."),
        (HEAD + "+" * (DIFF_CHARACTERS - len(HEAD)) + "\n", ""),
        (
            HEAD + "+" * DIFF_CHARACTERS + "\n+a",
            "the last 1 line, and the end of a very long line.",
        ),
        (PICTURE + HEAD + PICTURE, "the contents of 2 binary files."),
        (HEAD + f"+oid sha256:{'0' * 64}\n", "the contents of 1 LFS file."),
    ],
    ids=range(8),
)
def test_a_diff_excerpt_names_all_that_it_leaves_out(patch, omitted):
    assert diff_excerpt(patch).omitted == (omitted and f"This page leaves out {omitted}")


def test_files_are_counted_beyond_the_excerpt_and_go_on_after_a_binary_one():
    excerpt = diff_excerpt(PICTURE + HEAD + "+a\n" * LINES_LIMIT + HEAD)
    assert (excerpt.files, len(excerpt.lines)) == (3, LINES_LIMIT)
    assert excerpt.lines[1:3] == [("", BINARY), ("file first", "diff --git a/x b/x")]


def test_a_files_content_cannot_pass_for_a_header_or_hide_characters():
    lines = diff_excerpt(HEAD + "--- a/y\n+++ b/y\n+a\u202eb\rc\r\n+GIT binary patch\n").lines
    assert lines[4:] == [
        ("removed", "--- a/y"),
        ("added", "+++ b/y"),
        ("added", "+a<U+202E>b<U+000D>c\r"),
        ("added", "+GIT binary patch"),
    ]


def test_every_character_that_draws_nothing_or_passes_for_a_space_is_written_out():
    visible = "\u0600\u0601\u0602\u0603\u0604\u0605\u06dd\u070f\u0890\u0891\u08e2\u1680\u3000"
    hidden = [
        it
        for it in map(chr, range(0x7F, 0x10000))
        if unicodedata.category(it) in ("Cc", "Cf", "Zs", "Zl", "Zp") and it not in visible
    ]
    hidden += "\u3164\ufe0f\U000e0041"
    line = diff_excerpt(f"{HEAD}+é茶\t{''.join(hidden)}\n").lines[-1][1]
    assert line == "+é茶\t" + "".join(f"<U+{ord(it):04X}>" for it in hidden)


def test_a_long_line_and_the_names_of_files_can_be_read():
    name, long = r'+++ "b/\303\251cole \\303\251 \342\200\256"', "+" + r"\303\251" * 500
    lines = diff_excerpt(f"{name}\n@@ -0,0 +1 @@\n{long}\n").lines
    assert (lines[0][1], lines[2][1]) == (r'+++ "b/école \\303\251 <U+202E>"', long)


def test_a_tail_has_no_codes_for_a_terminal():
    output = ["\x1b[1;31mFAILED\x1b[0m\x1b[K \x1b]8;;file:///t\x1b\\t.py\x1b]8;;\x07"]
    assert tail_of(output) == ("FAILED t.py", "")


def test_a_tail_is_limited_in_lines_and_in_characters():
    assert tail_of(["a"] * LINES_LIMIT)[1] == ""
    shown, said = tail_of(["first", *["a"] * LINES_LIMIT])
    assert ("first" in shown, said) == (False, "These are the last 2,000 lines.")
    shown, said = tail_of(["first", "a" * TAIL_CHARACTERS])
    assert (shown, said) == ("a" * TAIL_CHARACTERS, "These are the last 400,000 characters.")
