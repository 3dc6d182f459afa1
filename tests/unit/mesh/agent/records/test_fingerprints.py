"""Steps match the fingerprints that histories hold, whichever Python or release wrote them."""

import json
import re
import sys
from collections.abc import Callable
from functools import partial
from os.path import join
from pathlib import Path
from string import Template
from typing import Annotated, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import mesh
from mesh import Agent, Client, Sensitive
from mesh.agent import WorkflowChanged
from mesh.agent.records.fingerprints import (
    PYTHON,
    RECORDED_MODULES,
    SENSITIVE_ARGUMENTS,
    of_function,
)
from mesh.agent.workflow.history import History, Request
from mesh.local.messages import KeptStep
from mesh.models import Model
from tests.unit.mesh.agent.records.fingerprinted import fingerprints

RECORDED = json.loads(Path(__file__).with_name("fingerprints.json").read_text("utf-8"))
SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary()


async def handler() -> None: ...


def log_in(user: str, password: str = "", *more: Any) -> None: ...


def pay(card: Annotated[str, Sensitive]) -> None: ...


class Shop:
    @staticmethod
    def open(hour: int) -> None: ...


@given(
    st.sampled_from([log_in, pay, Shop.open, join]), st.lists(SCALARS, max_size=4), st.booleans()
)
def test_a_function_has_the_fingerprint_of_its_partial(
    function: Callable[..., Any], args: list[Any], flag: bool
) -> None:
    short = of_function(function, args, {}, handler, flag, is_strict=not flag)
    long = of_function(partial(function), args, {}, handler, flag, is_strict=not flag)
    assert short._replace(digested=()) == long._replace(digested=())


def replayed(asked, text):
    """The warnings of a strict replay."""
    history = History("t", is_strict=True, is_redriven=False)
    history.load([KeptStep(place="1", kind="note", label="f", state="done", fingerprint=text)])
    history.claim(Request("1", "note", "f", asked))
    return history.warnings


@pytest.mark.parametrize("python", RECORDED["portable"])
@pytest.mark.parametrize("kind", RECORDED)
def test_a_record_of_any_python_fits_the_same_step_and_no_other(kind, python):
    has_portable = kind == "portable"
    others = fingerprints("kettle", has_portable=has_portable)
    for name, asked in fingerprints(has_portable=has_portable).items():
        text = RECORDED[kind][python][name]
        if not has_portable and python != PYTHON and name in ("comprehension", "generator"):
            continue  # They capture a list, and an old record cannot show that it is the same.
        warnings = replayed(asked, text)
        if has_portable or name in ("simple", "in a comprehension"):
            assert not warnings, name
        if python == PYTHON:
            assert asked.text == text
        with pytest.raises(WorkflowChanged):
            replayed(others[name], text)


@pytest.mark.parametrize("has_portable", [True, False])
def test_a_constant_in_a_lambda_counts_under_the_same_python(has_portable):
    before, after = (
        of_function(each, (), {}, handler, has_portable=has_portable)
        for each in (lambda: pay("one"), lambda: pay("another"))
    )
    with pytest.raises(WorkflowChanged):
        replayed(after, before.text)


def test_an_older_strict_run_still_notices_that_a_captured_list_has_changed():
    def book(seats):
        return of_function(lambda: pay(seats[:1]), (), {}, book, has_portable=False)

    with pytest.raises(WorkflowChanged):
        replayed(book(["30C"]), book(["12A"]).text)


def test_the_attributes_of_a_standard_object_count_under_the_same_python():
    before, after = (of_function(Template(each).substitute, (), {}, handler) for each in "ab")
    with pytest.raises(WorkflowChanged):
        replayed(after, before.text)


@pytest.mark.parametrize(
    ("function", "has_portable"), [(Model.stream, False), (Model.stream, True), (Client.call, True)]
)
def test_our_own_functions_may_move(monkeypatch, function, has_portable):
    before = of_function(function, (1,), {}, handler, has_portable=has_portable)
    monkeypatch.setattr(function, "__module__", "mesh.somewhere.new")
    after = of_function(function, (1,), {}, handler, has_portable=has_portable)
    assert not replayed(after, before.text)


def test_the_names_under_which_our_steps_are_recorded_are_defined_once():
    source = "".join(each.read_text("utf-8") for each in Path(mesh.__file__).parent.rglob("*.py"))
    for name in RECORDED_MODULES:
        assert len(re.findall(rf"\n(?:class|def) {name}\b", source)) == 1, name


def test_annotations_may_name_what_only_a_type_checker_imports():
    quote = "" if sys.version_info >= (3, 14) else "'"
    names = {"Annotated": Annotated, "Sensitive": Sensitive}
    exec(
        f"def charge(shop: {quote}Shop{quote}, card: Annotated[str, Sensitive]): ...\n"
        f"async def order(c: {quote}Context{quote}, count: int): yield count",
        names,
    )
    assert of_function(names["charge"], (1, "4242"), {}, None).description == SENSITIVE_ARGUMENTS
    agent = Agent("a")
    agent.workflow(names["order"])
    assert [each.signature.takes_context for each in agent.skills.values()] == [True]
