"""What the integrations share."""

import asyncio
import dataclasses
import datetime
import decimal
import http
import subprocess
import sys
import threading
import types

import pydantic
import pytest

from mesh.agent import Refused, StepFailed
from mesh.integrations.durable import units
from mesh.integrations.durable.clients import retry_after
from mesh.integrations.durable.failures import DETAILS_LIMIT
from tests.support.frameworks.attempts import Workflow


def test_units_keep_their_values_in_whatever_order_they_start():
    order, ran = ["a", "b"], []

    async def unit(name):
        async def body():
            ran.append(name)
            return name

        return await units.kept("unit", name, body)

    async def handler(ctx):
        with units.run("run"):
            return await asyncio.gather(*map(unit, order))

    workflow = Workflow(handler)
    assert workflow.run() == ["a", "b"]
    order.reverse()
    assert workflow.run() == ["b", "a"]
    assert ran == ["a", "b"]


def raising(error):
    errors = [error]

    async def body():
        raise errors.pop()

    return Workflow(lambda ctx: units.kept("unit", "", body))


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (KeyError("k"), KeyError),
        (Refused("Some", "why"), Refused),
        (ExceptionGroup("both", [ValueError()]), ExceptionGroup),
        (ValueError("x" * DETAILS_LIMIT), StepFailed),
    ],
)
def test_an_error_has_the_same_type_the_first_time_and_in_a_replay(error, kind):
    workflow, texts = raising(error), set()
    for _ in range(2):
        with pytest.raises(kind) as caught:
            workflow.run()
        texts.add(str(caught.value))
    assert len(texts) == 1


def replayed(error):
    workflow = raising(error)
    with pytest.raises(type(error)):
        workflow.run()
    with pytest.raises(type(error)) as caught:
        workflow.run()
    assert caught.value is not error
    return caught.value


@dataclasses.dataclass(frozen=True, slots=True)
class Card:
    digits: str


class Order(pydantic.BaseModel):
    number: pydantic.PositiveInt


class Declined(Exception):
    def __init__(self, **attributes):
        super().__init__("declined")
        vars(self).update(attributes)


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({"Retry-After": "40"}, 40),
        ({"retry-after": "7", "retry-after-ms": "6500"}, 6.5),
        ({"retry-after": "Fri, 01 Jan 2100 00:00:00 GMT"}, 24 * 3600),
        ({"retry-after": "soon", "retry-after-ms": None}, 0),
        ("no mapping", 0),
    ],
)
def test_retry_headers_are_read_without_the_openai_package(headers, seconds, monkeypatch):
    monkeypatch.delitem(sys.modules, "openai", raising=False)
    assert retry_after(Declined(response=types.SimpleNamespace(headers=headers))) == seconds


def test_a_replayed_error_has_its_attributes_with_their_types():
    attributes = {
        "pair": (1, {2: b"\xff"}), "tags": {"a"}, "sum": decimal.Decimal("1.10"), "_private": 1,
        "day": datetime.date(2020, 1, 2), "wait": datetime.timedelta(1, 2),
        "status": http.HTTPStatus.GONE, "card": Card("42"), "order": Order(number=1),
    }  # fmt: skip
    error = replayed(Declined(**attributes))
    for name, value in attributes.items():
        assert (type(getattr(error, name)), getattr(error, name)) == (type(value), value)


def test_a_replayed_error_has_its_cause_its_members_and_its_built_in_fields():
    group = ExceptionGroup("both", [FileNotFoundError(2, "gone", "a.txt"), KeyError("k")])
    group.__cause__ = UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad")
    error = replayed(group)
    missing, key = error.exceptions
    assert (type(missing), missing.errno, missing.filename) == (FileNotFoundError, 2, "a.txt")
    assert (key.args, error.__cause__.object) == (("k",), b"\xff")


def test_a_replayed_validation_error_has_its_details():
    with pytest.raises(pydantic.ValidationError) as caught:
        Order(number=-1)
    assert replayed(caught.value).errors() == caught.value.errors()


def test_what_cannot_be_recorded_of_an_error_says_so_when_it_is_used():
    circle = []
    circle += [circle] * 9
    error = replayed(Declined(lock=threading.Lock(), circle=circle, code=7))
    assert error.code == 7
    with pytest.raises(AttributeError, match=r"lock.*could not be recorded.*locked"):
        error.lock.locked()


def test_an_error_in_the_earlier_format_is_raised_with_its_attributes():
    workflow = raising(KeyError())
    with pytest.raises(KeyError):
        workflow.run()
    lineage = ["builtins.Exception", f"{__name__}.Declined"]
    workflow.end(workflow.ended[0], [lineage, "declined", ["declined"], {"code": 7}], "Declined")
    with pytest.raises(Declined) as caught:
        workflow.run()
    assert caught.value.code == 7


def holding(value):
    return {
        "text": "",
        "error": ["error", ["builtins.Exception"], [], {"a": value}, ["plain", None]],
    }


@pytest.mark.parametrize(
    "details",
    [
        7,
        [["builtins.Exception", "builtins.SystemExit"], "", [], {}],
        {"text": "1", "error": ["plain", 1]},
        holding(["object", "subprocess", "Popen", {}]),
        holding(["enum", "os", "environ", "PATH"]),
        holding(["request", "urllib.request", "GET", "http://127.0.0.1/"]),
    ],
)
def test_a_record_that_names_no_known_error_is_a_failed_step(details):
    workflow = raising(KeyError())
    with pytest.raises(KeyError):
        workflow.run()
    workflow.end(workflow.ended[0], details, "Odd")
    with pytest.raises(StepFailed, match="Odd"):
        workflow.run()


@pytest.mark.parametrize("extra", ["pydantic-ai", "langgraph", "openai-agents"])
def test_a_missing_framework_names_its_extra(extra):
    code = (
        "import sys; sys.modules.update(pydantic_ai=None, langchain_core=None, agents=None);"
        f"import mesh.integrations.{extra.replace('-', '_')}"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert f"pip install 'stigmesh[{extra}]'" in ran.stderr
