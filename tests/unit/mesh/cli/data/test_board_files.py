"""What `mesh board import` reads, and what the board's commands print."""

import json
import math

import pytest

from mesh.cli.data.board_files import checked_batches, exported
from mesh.cli.data.board_records import Layout
from mesh.cli.inputs.csv_inputs import TOTALS_LIMIT, Columns
from mesh.cli.inputs.input_files import BadInput, InputFile
from mesh.cli.terminal.output import json_text, print_line
from mesh.local.requests.board_requests import Entry


def read(tmp_path, text, tell=lambda _: None, **options):
    (tmp_path / "entries").write_text(text)
    with checked_batches(tmp_path / "entries", layout=Layout(**options), tell=tell) as (_, batches):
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


@pytest.mark.parametrize("kind", ["log", "multivalue"])
def test_the_parts_of_an_entry_keep_their_own_expiry(tmp_path, kind):
    entry = Entry(key="a/b", type=kind, value=[1, 2], expires=2e9, part_expires=[None, 2e9])
    assert read(tmp_path, json_text(exported(entry))) == [entry]
    with pytest.raises(BadInput, match="give one for each"):
        read(tmp_path, json_text(exported(entry) | {"value": [1]}))


def test_a_table_with_ids_is_imported_whole_and_no_cell_changes(tmp_path):
    table = (
        "ID,type,updated,year,price,zip,open,tags,vector\n"
        '007,faq,2020-01-02,2020,9.5,01234,TRUE,"[""a""]","[1, 2]"\n'
        "8,12,,,10,54321,false,[],\n"
    )
    notes = []
    first, second = read(tmp_path, table, notes.append, prefix="docs/")
    assert (first.key, first.embedding, second.embedding) == ("docs/007", [1, 2], None)
    assert first.value == {
        "ID": "007", "type": "faq", "updated": "2020-01-02", "year": 2020, "price": 9.5,
        "zip": "01234", "open": True, "tags": ["a"],
    }  # fmt: skip
    assert [second.value[name] for name in ("type", "year", "zip")] == ["12", None, "54321"]
    assert "year, price as numbers" in notes[0]
    assert "zip has numbers, but stays text because line 2 has '01234'" in notes
    assert read(tmp_path, table, texts=("year",))[0].value["year"] == "2020"


def test_a_number_that_may_mean_two_things_needs_its_decimal_mark(tmp_path):
    with pytest.raises(BadInput, match=r"line 2: column n: .*--decimal"):
        read(tmp_path, "id;n\na;1.234\nb;2\n")
    assert read(tmp_path, "id;n\na;1,5", decimal=",")[0].value["n"] == 1.5
    assert read(tmp_path, "id;n\na;1.234", decimal=",", numbers=("n",))[0].value["n"] == 1234


def test_fields_beside_a_value_are_named_or_kept(tmp_path):
    line, notes = '{"key": "a/1", "value": "x", "metadata": {"n": 1}, "vector": [1, 2]}', []
    assert read(tmp_path, line, notes.append)[0].value == "x"
    assert notes[0].startswith("left out metadata, vector")
    (whole,) = read(tmp_path, line, id="key")
    assert (whole.key, whole.value["metadata"], whole.embedding) == ("a/1", {"n": 1}, [1, 2])


@pytest.mark.parametrize(
    ("text", "options", "words"),
    [
        ("name,n\na,1", {}, "--id"),
        ('{"id": 1, "_id": 2}', {}, "both id and _id"),
        ('{"id": 1}\n{"id": "1"}', {}, "line 2: line 1 has the same id"),
        ('{"id": 1}\n{"n": 1}', {}, "line 2: its id must be"),
        ("id,n\na,1\n,2", {}, "line 3: its id must be"),
        ("id,n\na,1", {"embedding": "vec"}, "no row has the column 'vec'"),
    ],
)
def test_records_that_would_be_lost_are_refused(tmp_path, text, options, words):
    with pytest.raises(BadInput, match=words):
        read(tmp_path, text, **options)


def test_no_control_character_reaches_a_terminal(capsys, monkeypatch):
    text = "é\x1b\x7f\x9b\u202e"
    assert json_text(text).isprintable()
    assert json.loads(json_text(text)) == text
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    print_line(text)
    assert capsys.readouterr().out == "é    \n"


def test_a_column_whose_numbers_would_lose_a_zero_needs_a_stated_type(tmp_path):
    table = "id,version,price,n\n1.10,3.9,2.50,10\n1.20,3.10,3,1.0\n"
    with pytest.raises(BadInput, match=r"price \(line 2 has '2.50'\), version \(line 3 .*\)\. N"):
        read(tmp_path, table)
    rows = [each.value for each in read(tmp_path, table, texts=("version",), numbers=("price",))]
    assert [(row["version"], row["price"]) for row in rows] == [("3.9", 2.5), ("3.10", 3)]


@pytest.mark.parametrize(
    ("table", "is_total"),
    [
        ("id,name,qty\n1,tea,2\nTotal,,2\n,,\n", True),
        ("id;name;qty\n1;tea;2\nGesamtergebnis;;2", True),
        ("key,value\ntea,2\n GRAND TOTAL: ,2", True),
        ("id,qty\n1,2\nTotal (1 item),2\nPrinted today,", True),
        ("id,name,qty\n1,tea,2\n2,Total 2024,2", True),
        ("id,name,qty\n1,tea,2\nNorth Total,,2\n3,rice,1", True),
        ("id,qty\n1,2\n合计,2", True),
        ("id,title,year\n1,Alien,1979\n2,Total Recall,1990", False),
        ("id,kind,qty\na,part,2\nb,total,2", False),
        ("id,name,qty\n1,tea,2\nsummer,,2", False),
    ],
)
def test_a_row_of_totals_is_imported_with_a_warning(tmp_path, table, is_total):
    notes = []
    assert len(read(tmp_path, table, notes.append)) >= 2
    assert sum("line 3 looks like a row of totals" in note for note in notes) == is_total


def test_rows_of_totals_are_named_once_and_up_to_a_limit(tmp_path):
    (path := tmp_path / "inputs.csv").write_text("name,qty\n" + "Subtotal,1\n" * 20)
    inputs = InputFile(path, Columns(None, warn=(said := []).append))
    assert (inputs.check(), len(list(inputs.read()))) == ([], 20)
    assert len(said) == TOTALS_LIMIT + 1
    assert "later ones are not named" in said[-1]


def test_a_title_above_the_header_is_named_as_a_cause(tmp_path):
    with pytest.raises(BadInput, match=r"line 3: .*If the first line is a title"):
        read(tmp_path, "Stock in May\n\nid,qty\n1,2\n")
