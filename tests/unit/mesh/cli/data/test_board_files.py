"""What `mesh board import` reads, and what the board's commands print."""

import json
import math

import pytest

from mesh.cli.data.board_files import checked_batches, exported
from mesh.cli.inputs.input_files import BadInput
from mesh.cli.terminal.output import json_text, print_line
from mesh.local.requests.board_requests import Entry


def read(tmp_path, text):
    (tmp_path / "entries").write_text(text)
    with checked_batches(tmp_path / "entries") as (_, batches):
        return [entry for batch in batches for entry in batch.entries]


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({}, "missing required field `value`"),
        ({"value": 1, "key": ""}, "key"),
        ({"value": 1, "type": "tree"}, "unknown type"),
        ({"value": "abc", "type": "set"}, "the value of a set"),
        ({"value": [], "type": "multivalue"}, "the value of a multivalue"),
        ({"value": "x" * 2**21}, "over the limit"),
        ({"value": 2**70}, ""),
        ({"value": 1, "embedding": [0]}, "embedding"),
        ({"value": 1, "expires": 1e308}, ""),
        ({"value": 1, "ttl": 0}, "above zero"),
        ({"value": 1, "ttl": 1, "expires": 1}, "both"),
        ({"value": 1, "expire": 1}, "meant to be 'expires'"),
        ({"value": 1, "not_finite": [[3]]}, "does not have"),
    ],
)
def test_a_bad_line_is_named_before_any_entry_is_given(tmp_path, fields, words):
    path = tmp_path / "entries"
    path.write_text('{"key": "a", "value": 1}\n' + json.dumps({"key": "b"} | fields))
    with pytest.raises(BadInput, match=f"line 2: .*{words}"), checked_batches(path):
        pass


@pytest.mark.parametrize(
    "text",
    ['{"key": "a", "value": 1, "ttl": 60}', "key,value,ttl\na,1,1m", "KEY,Value,TTL,type\na,1,60,"],
)
def test_a_time_to_live_counts_from_the_import(tmp_path, monkeypatch, text):
    monkeypatch.setattr("time.time", lambda: 1000)
    assert read(tmp_path, text)[0].expires == 1060


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("register", math.nan),
        ("map", {"a": [-math.inf, "NaN"], "b": math.nan}),
        ("log", ["Infinity", math.inf]),
        ("set", list(range(1500))),
        ("counter", 0),
        ("pheromone", 0.5),
    ],
)
def test_an_exported_entry_comes_back_as_it_was(tmp_path, kind, value):
    entry = Entry(key="a/b", type=kind, value=value, updated=1.0)
    assert repr(read(tmp_path, json_text(exported(entry)))) == repr([entry])


def test_no_control_character_reaches_a_terminal(capsys, monkeypatch):
    text = "é\x1b\x7f\x9b\u202e"
    assert json_text(text).isprintable()
    assert json.loads(json_text(text)) == text
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    print_line(text)
    assert capsys.readouterr().out == "é    \n"
