"""What other peers and handlers wrote is shown, and does not drive the reader's terminal."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from mesh.cli.observe.top import drawn
from mesh.cli.terminal.output import fail, line_of, plain, print_json, print_table, print_value
from tests.support.cli.hostile_text import HARMLESS, HOSTILE


def test_control_characters_become_spaces_and_text_stays() -> None:
    assert plain(HOSTILE) == HARMLESS
    assert plain("naïve → 网\n\tindented") == "naïve → 网\n\tindented"


def test_what_is_one_line_stays_one_line() -> None:
    assert line_of("done\n10:00 forged\tline\u2028x") == "done 10:00 forged line x"


def test_a_table_keeps_its_rows_whatever_a_cell_says(capsys: pytest.CaptureFixture[str]) -> None:
    print_table([{"name": f"{HOSTILE}\nforged", "state": "alive"}], ["name", "state"])
    assert capsys.readouterr().out.splitlines()[1:] == [f"{HARMLESS} forged  alive"]


def test_what_is_not_there_is_a_blank_cell(capsys: pytest.CaptureFixture[str]) -> None:
    print_table([{"task": "a", "producer": None, "age": 0}], ["task", "producer", "age"])
    assert capsys.readouterr().out.splitlines() == ["TASK  PRODUCER  AGE", "a               0"]


def test_an_error_that_another_peer_worded_is_harmless(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        fail(HOSTILE)
    assert capsys.readouterr().err == f"mesh: {HARMLESS}\n"


@pytest.mark.parametrize(("is_terminal", "shown"), [(True, HARMLESS), (False, HOSTILE)])
def test_a_result_is_whole_in_a_pipe_and_harmless_on_a_terminal(
    is_terminal: bool,
    shown: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    print_value(HOSTILE)
    assert capsys.readouterr().out == f"{shown}\n"


def test_json_on_a_terminal_escapes_what_would_drive_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    value: Any = {"text": "a\x1b[2J\x9b1mb"}
    print_value(value)
    assert capsys.readouterr().out == '{\n  "text": "a\\u001b[2J\\u009b1mb"\n}\n'


def test_a_screen_of_top_holds_no_control_of_anothers_making() -> None:
    (*_, warning) = drawn([], [f"warned: {HOSTILE}\nforged"], columns=80, height=20)
    assert warning == f"warned: {HARMLESS} forged"


def test_a_locale_without_letters_ends_no_verb(tmp_path: Path) -> None:
    scenario = tmp_path / "scenario.toml"
    scenario.write_text('name = "café"\nsummary = "x"\n', encoding="utf-8-sig")
    plain = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    ran = subprocess.run(
        [sys.executable, "-m", "mesh.cli", "sim", "run", str(scenario), "--peers", "2"],
        env={**os.environ, **plain}, cwd=tmp_path, capture_output=True, timeout=60, check=True,
    )  # fmt: skip
    assert ran.stdout.decode().startswith("café, seed 0: every invariant held")


def test_what_json_has_no_number_for_is_text(capsys: pytest.CaptureFixture[str]) -> None:
    value = {"value": [float("nan"), float("-inf"), float("inf"), 1.5], "at": Path("a")}
    for show in (print_json, print_value):
        show(value)
        read = json.loads(capsys.readouterr().out, parse_constant=pytest.fail)
        assert read == {"value": ["NaN", "-Infinity", "Infinity", 1.5], "at": "a"}


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_any_command_whose_output_finds_no_space_says_so_in_one_line(unbuffered):
    with Path("/dev/full").open("w") as full:
        ran = subprocess.run(
            [sys.executable, "-m", "mesh.cli", "sim", "invariants"],
            stdout=full, stderr=subprocess.PIPE, text=True, check=False,
            env=os.environ | {"PYTHONUNBUFFERED": unbuffered},
        )  # fmt: skip
    assert ran.returncode == 1
    assert ran.stderr == "mesh: cannot write the data: No space left on device\n"
