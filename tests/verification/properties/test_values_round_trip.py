"""A value of any supported type arrives unchanged, and alike in every process."""

import datetime
import decimal
import os
import pathlib
import pickle
import subprocess
import sys
import uuid
from typing import Any, Literal
from zoneinfo import ZoneInfo

import pytest
from hypothesis import Phase, example, given, settings
from hypothesis import seed as hypothesis_seed
from hypothesis import strategies as st
from pydantic import SecretStr

from mesh.agent.signatures.step_results import returned_by
from mesh.local.ipc.value_encoding import encode_inputs
from tests.support.paths import ROOT
from tests.support.values.round_trips import PRIVATE_WAYS, as_input, as_step, function_of, redactor
from tests.support.values.typed_values import (
    Colour,
    Data,
    Keyed,
    Model,
    Named,
    Packed,
    Row,
    Strict,
    spelt,
)

__all__ = ["redactor"]  # A fixture that every test here uses.


ZONES = st.sampled_from([
    None, datetime.UTC, datetime.timezone(datetime.timedelta(hours=-3, minutes=-30)),
    ZoneInfo("Europe/Berlin"), ZoneInfo("America/St_Johns"), ZoneInfo("Australia/Lord_Howe"),
])  # fmt: skip
INTEGERS = st.integers(-(2**63), 2**64 - 1)
KEYS = [
    (str, st.text(max_size=5)),
    (int, INTEGERS),
    (uuid.UUID, st.uuids()),
    (datetime.date, st.dates()),
    (Colour, st.sampled_from(Colour)),
]
SCALARS = [
    *KEYS,
    (bool, st.booleans()),
    (float, st.floats(allow_nan=False)),
    (Literal["a", "b"], st.sampled_from("ab")),
    (decimal.Decimal, st.decimals(allow_nan=False, allow_infinity=False, places=3)),
    (datetime.time, st.times().map(lambda moment: moment.replace(fold=0))),
    (datetime.timedelta, st.timedeltas(datetime.timedelta(-9999), datetime.timedelta(9999))),
    (
        datetime.datetime,
        st.datetimes(
            datetime.datetime.fromisoformat("1800-01-01"),
            datetime.datetime.fromisoformat("2200-01-01"),
            timezones=ZONES,
        ),
    ),
    (pathlib.Path, st.from_regex(r"[a-z]{1,3}(/[a-z]{1,3})?", fullmatch=True).map(pathlib.Path)),
    (SecretStr, st.text(max_size=8).map(SecretStr)),
]


@st.composite
def types(draw, depth=3, is_hashable=False, is_in_model=False):
    """A hint, and a strategy for its values."""
    forms = ["scalar", "optional", "frozenset", "tuple"]
    if not is_in_model:  # pydantic has its own rules for other libraries' classes
        forms += ["bytes", "data", "packed", "row", "named"]
    if not is_hashable:
        forms += ["list", "set", "dict", "keyed", "model", "strict"]
    form = draw(st.sampled_from(forms)) if depth else "scalar"
    if form == "scalar":
        return draw(st.sampled_from(SCALARS))
    if form == "bytes":
        return bytes, st.binary(max_size=5)
    hint, values = draw(
        types(
            depth - 1,
            is_hashable or form in ("set", "frozenset"),
            is_in_model or form in ("model", "strict"),
        )
    )
    key, keys = draw(st.sampled_from(KEYS))
    return {
        "optional": lambda: (hint | None, st.none() | values),
        "frozenset": lambda: (frozenset[hint], st.frozensets(values, max_size=5)),
        "set": lambda: (set[hint], st.sets(values, max_size=5)),
        "tuple": lambda: (tuple[key, hint], st.tuples(keys, values)),
        "list": lambda: (list[hint], st.lists(values, max_size=3)),
        "dict": lambda: (dict[key, hint], st.dictionaries(keys, values, max_size=3)),
        "data": lambda: (Data[hint], values.map(Data)),
        "packed": lambda: (Packed[hint], values.map(Packed)),
        "row": lambda: (Row[hint], values.map(Row)),
        "named": lambda: (Named[hint], values.map(Named)),
        "keyed": lambda: (Keyed[hint], values.map(lambda item: {"item": item})),
        "model": lambda: (Model[hint], values.map(lambda item: Model[hint](item=item))),
        "strict": lambda: (Strict[hint], values.map(lambda item: Strict[hint](given=item))),
    }[form]()


@st.composite
def typed_values(draw):
    hint, values = draw(types())
    if draw(st.booleans()):
        return draw(values), hint
    members = st.one_of(values.map(Data), st.integers(0, 9).map(lambda n: Strict[int](given=n)))
    return draw(st.lists(members, max_size=2)), list[Data[hint] | Strict[int]]


@settings(max_examples=100)
@given(typed_values())
@example(((Colour.RED, Model[Colour](item=Colour.BLUE)), tuple[Colour, Model[Colour]]))
def test_a_value_arrives_unchanged_in_every_way(typed):
    value, hint = typed
    for way in PRIVATE_WAYS:
        assert spelt(way(value, hint)) == spelt(value), way.__name__


def observed(seed: int) -> list[Any]:
    """For the values that a seed draws: how they are encoded, and what a handler is given."""
    seen = []

    @hypothesis_seed(seed)
    @settings(max_examples=100, database=None, phases=[Phase.generate], deadline=None)
    @given(typed_values())
    def observe(typed):
        value, hint = typed
        write = returned_by(function_of(hint)).output.write
        seen.append((
            repr(spelt(value)),
            bytes(write(value)),
            bytes(encode_inputs({"value": value})),
            spelt(as_step(value, hint), list),
            spelt(as_input(value, hint), list),
        ))  # fmt: skip

    observe()
    return seen


@pytest.mark.slow
def test_another_hash_seed_gives_the_same_bytes_and_the_same_order(run_seed):
    program = (
        f"import pickle, sys; from {__name__} import observed; "
        f"sys.stdout.buffer.write(pickle.dumps(observed({run_seed})))"
    )
    first, second = (
        pickle.loads(
            subprocess.run(
                [sys.executable, "-c", program],
                env={**os.environ, "PYTHONHASHSEED": hash_seed},
                cwd=ROOT,
                capture_output=True,
                check=True,
            ).stdout
        )
        for hash_seed in ("1", "2")
    )
    assert len(first) >= 50
    assert first == second
