"""Prints the routes of the gateway and the web UI, with their parameters and JSON fields."""

import json
from pathlib import Path

import nicegui

from mesh.gateway import app as gateway
from mesh.gateway.openapi import document
from mesh.gateway.state import Gateway, Settings
from mesh.storage.folder import MeshFolder
from mesh.web import app as web

described = document([], "")


def fields(value, path, seen=()):
    """Yield the path of each parameter and property below a part of the OpenAPI document."""
    if isinstance(value, list):
        for each in value:
            yield from fields(each, path, seen)
    elif isinstance(value, dict):
        for key, below in value.items():
            if key == "$ref" and below not in seen:
                schema = described["components"]["schemas"][below.rpartition("/")[2]]
                yield from fields(schema, path, (*seen, below))
            elif key == "parameters":
                yield from (f"{path} {each['in']} {each['name']}" for each in below)
            elif key in ("properties", "responses"):
                for name, each in below.items():
                    yield f"{path} {name}"
                    yield from fields(each, f"{path} {name}", seen)
            else:
                yield from fields(below, path, seen)


found = set()
for route in gateway.application(Gateway(Settings(folder=Path(), a2a_skills=("echo",)))).routes:
    found |= {f"{method} {route.path}" for method in getattr(route, "methods", None) or ["WS"]}
for path, methods in described["paths"].items():
    for method, operation in methods.items():
        found |= set(fields(operation, f"{method.upper()} {path}"))
web.application(MeshFolder(Path()), Path(), list)
for route in nicegui.app.routes:
    if route.path in nicegui.Client.page_routes.values():
        found.add(f"page {route.path}")
        found |= {f"page {route.path} {each.name}" for each in route.dependant.query_params}
print(json.dumps(sorted(found)))
