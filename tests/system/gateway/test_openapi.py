"""The OpenAPI document, also in the hands of outside tools."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Annotated, Literal

import jsonschema_rs
import pydantic
import pytest

from mesh.gateway.openapi import document
from tests.support.paths import ROOT
from tests.system.gateway.events import open_question

JSON = "application/json"
USE_THE_CLIENT = """
import io, sys
from generated import AuthenticatedClient, models, types
from generated.api.blobs import get_blob, put_blob
from generated.api.skills import call_decline, call_total
from generated.api.tasks import get_task, list_tasks

client = AuthenticatedClient(sys.argv[1], token=sys.argv[2], httpx_args={"trust_env": False})
item = models.Item("tea", models.Price(3), [models.Item("milk", models.Price(1))])
done = call_total.sync(client=client, body=models.TotalInput(item), idempotency_key="1")
assert done.result.cents == 4
assert get_task.sync(done.task, client=client).key == "1"
assert len(list_tasks.sync(client=client).tasks) == 1
assert call_decline.sync(client=client).error.kind == "ValueError"
ref = put_blob.sync(client=client, body=types.File(io.BytesIO(b"tea")))
assert get_blob.sync(ref.blob, client=client).payload.read() == b"tea"
"""


def described(**schemas):
    rest = {"output_schema": None, "description": ""}
    return document([{"skill": k, "input_schema": v, **rest} for k, v in schemas.items()], "")


def accepts(whole, skill, value):
    schema = whole["paths"][f"/v1/skills/{skill}"]["post"]["requestBody"]["content"][JSON]["schema"]
    return jsonschema_rs.is_valid({**schema, "components": whole["components"]}, value)


def wrapping(kind):
    inner = {
        "properties": {"id": {"$ref": "#/$defs/Task/$defs/a~1b"}},
        "$defs": {"a/b": {"type": kind}},
    }
    return {"properties": {"job": {"$ref": "#/$defs/Task"}}, "$defs": {"Task": inner}}


def test_definitions_of_one_name_are_shared_only_if_they_mean_the_same():
    whole = described(a=wrapping("string"), b=wrapping("integer"), c=wrapping("string"))
    assert [accepts(whole, skill, {"job": {"id": 1}}) for skill in "abc"] == [False, True, False]
    schemas = whole["components"]["schemas"]
    assert schemas["AInput"]["properties"] == schemas["CInput"]["properties"]
    assert "attempts" in schemas["Task"]["properties"]
    assert "$defs" not in str(whole)


def test_a_schema_may_refer_to_itself_and_have_data_that_looks_like_a_reference():
    data = {"$ref": "#/nowhere"}
    whole = described(a={"properties": {"next": {"$ref": "#"}, "$defs": {"const": data}}}, b=None)
    assert accepts(whole, "a", {"next": {"$defs": data}})
    assert not accepts(whole, "a", {"next": {"$defs": {}}})
    assert accepts(whole, "b", {"anything": 1})


def test_a_tagged_union_keeps_its_mapping():
    cat, dog = (pydantic.create_model(name, kind=Literal[name]) for name in ("Cat", "Dog"))
    home = pydantic.create_model("Home", pet=Annotated[cat | dog, pydantic.Discriminator("kind")])
    pet = described(a=home.model_json_schema())["components"]["schemas"]["AInput"]["properties"][
        "pet"
    ]
    assert pet["discriminator"]["mapping"]["Cat"] == "#/components/schemas/Cat"


def test_operations_have_different_ids():
    paths = described(**{"a.b": {}, "a_b": {}})["paths"].values()
    ids = [operation["operationId"] for path in paths for operation in path.values()]
    assert len(ids) == len(set(ids))


def test_the_served_document_has_the_schemas_of_the_skills(http):
    whole, item = http.get("/openapi.json").json(), {"name": "tea", "price": {"cents": 3}}
    assert accepts(whole, "total", {"item": item | {"extras": [item]}})
    assert not accepts(whole, "total", {"item": item | {"extras": [{}]}})
    assert whole["paths"]["/v1/skills/add"]["post"]["description"] == "Adds two numbers."


def succeed(*words, cwd=None):
    environment = os.environ | {"NO_PROXY": f"127.0.0.1,{os.environ.get('NO_PROXY', '')}"}
    ended = subprocess.run(words, cwd=cwd, env=environment, capture_output=True, text=True)
    print(ended.stdout, ended.stderr)
    assert ended.returncode == 0


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    """The programs of a new virtual environment, or of the one in $MESH_OPENAPI_TOOLS."""
    if given := os.environ.get("MESH_OPENAPI_TOOLS"):
        return Path(given) / "bin"
    venv = tmp_path_factory.mktemp("tools")
    succeed(sys.executable, "-m", "venv", venv)
    words = [venv / "bin/pip", "install", "schemathesis==4.32.5", "openapi-python-client==0.29.1"]
    installed = subprocess.run(words, capture_output=True, text=True)
    if installed.returncode:
        pytest.skip(f"the tools cannot be installed here: {installed.stderr[-300:]}")
    return venv / "bin"


@pytest.mark.slow
@pytest.mark.downloads
def test_schemathesis_finds_no_server_error_and_no_undocumented_response(
    tools, gateway, mint, connect, tmp_path
):
    token = mint(topics=["*"], actors=["cart:*"])
    http = connect(token)
    ended = http.post("/v1/skills/recite", json={"words": ["a"]}).json()["task"]
    question = open_question(http)["id"]
    checks = (
        "not_a_server_error,status_code_conformance,content_type_conformance,"
        "response_schema_conformance,unsupported_method"
    )
    # Some skills wait for ever, and so would their calls and their streams.
    (tmp_path / "schemathesis.toml").write_text(
        f'headers = {{ Authorization = "Bearer {token}", Prefer = "wait=0" }}\n'
        f'parameters = {{ question = "{question}" }}\n'
        '[[operations]]\ninclude-path-regex = "/(add|total|charge|decline)$"\n'
        'headers = { Prefer = "wait=1" }\nparameters = { delay = 0 }\n'
        '[[operations]]\ninclude-operation-id = "stream_task"\n'
        f'parameters = {{ task = "{ended}" }}\n'
    )
    succeed(
        tools / "schemathesis", "run", f"{gateway.url}/openapi.json", "--checks", checks,
        "--max-examples", "20", "--phases", "coverage,fuzzing", "--suppress-health-check", "all",
        "--no-shrink", cwd=tmp_path,
    )  # fmt: skip


@pytest.mark.slow
@pytest.mark.downloads
def test_a_generated_client_works(tools, gateway, http, mint, tmp_path):
    (tmp_path / "openapi.json").write_bytes(http.get("/openapi.json").content)
    (tmp_path / "config.yaml").write_text("post_hooks: []")
    succeed(
        tools / "openapi-python-client", "generate", "--path", "openapi.json", "--meta", "none",
        "--config", "config.yaml", "--output-path", "generated", "--fail-on-warning", cwd=tmp_path,
    )  # fmt: skip
    succeed(tools / "python", "-c", USE_THE_CLIENT, gateway.url, mint(), cwd=tmp_path)


def test_the_reference_lists_every_route():
    page = (ROOT / "docs/reference/http.md").read_text()
    paths = described()["paths"]
    routes = [f"`{method.upper()} {path}`" for path in paths for method in paths[path]]
    assert [route for route in routes if route not in page] == []
