import pytest
import typer

from mesh.cli.app import app
from mesh.cli.tasks.budgets import budget_given
from mesh.cli.terminal.options import parse_seconds
from mesh.local.parsing.durations import seconds_of


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("90", 90), ("0.5", 0.5), ("1e3", 1000), ("0", 0), ("500ms", 0.5), ("90s", 90),
        ("15m", 900), (" 2H ", 7200), ("1.5h", 5400), ("7d", 604_800), ("1h30m", 5400),
    ],
)  # fmt: skip
def test_a_duration_is_read(text, seconds):
    assert parse_seconds(text) == seconds


@pytest.mark.parametrize("text", ["", "m", "-5", "-5m", "1 h", "1w", "1,5s", "nan", "inf", "1h5"])
def test_what_is_no_duration_is_told_what_one_looks_like(text):
    with pytest.raises(typer.BadParameter, match="write 90s, 15m, 2h or 7d"):
        parse_seconds(text)


def options(command, name=""):
    for option in command.params:
        yield from ((name, flag, option) for flag in option.opts)
    for verb, each in getattr(command, "commands", {}).items():
        yield from options(each, verb)


def test_every_option_that_is_a_time_takes_units():
    found = list(options(typer.main.get_command(app)))
    times = [each for each in found if each[2].metavar == "TIME"]
    assert len(times) > 20
    for verb, flag, option in times:
        if flag not in ("--valid", "--retire-after"):  # the verb reads them itself
            assert seconds_of(option.type.convert("9000ms", option, None)) == 9, (verb, flag)
    plain = [each for each in found if each[2].type.name.startswith("float")]
    in_seconds = {flag for _, flag, option in plain if "econd" in (option.help or "")}
    assert in_seconds == {"--usd-per-second"}  # It is an amount of money.


def test_a_budget_of_seconds_takes_units():
    assert budget_given(["seconds=5m", "usd=2"]) == {"seconds": 300, "usd": 2}
