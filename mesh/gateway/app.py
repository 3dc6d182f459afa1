"""Puts the gateway's routes together into one ASGI application."""

from http import HTTPStatus

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from mesh.gateway.health import Health
from mesh.gateway.openapi import OPERATIONS
from mesh.gateway.problems import json_response, problem
from mesh.gateway.state import Gateway
from mesh.gateway.tunnel import tunnel_routes

EXPOSED_HEADERS = ("Location", "Preference-Applied", "Retry-After", "WWW-Authenticate")


def application(gateway: Gateway) -> ASGIApp:
    """Returns the application that serves all routes of a gateway."""
    routes: list[BaseRoute] = [
        *(operation.route() for operation in OPERATIONS),
        Route("/health", Health().answer),
        *tunnel_routes(),
    ]
    if gateway.settings.a2a_skills:
        from mesh.gateway.a2a.routes import a2a_routes  # It needs the extra `a2a`.

        routes += a2a_routes()
    app = Starlette(routes=routes, exception_handlers={HTTPException: _no_route, 500: _crashed})
    app.router.redirect_slashes = False
    app.state.gateway = gateway
    if not gateway.settings.origins:
        return app
    return CORSMiddleware(
        app,
        allow_origins=gateway.settings.origins,
        allow_methods=("GET", "POST", "PUT", "DELETE"),
        allow_headers=("*",),
        expose_headers=EXPOSED_HEADERS,
    )


async def _no_route(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException), "it is registered for these"
    status = error.status_code
    kind = HTTPStatus(status).phrase.replace(" ", "")
    text = "no route has this method and path: /openapi.json lists the routes"
    return json_response(problem(status, kind, text), status, error.headers)


async def _crashed(request: Request, error: Exception) -> Response:
    text = "the gateway has failed to handle the request: its log says why"
    return json_response(problem(500, "InternalError", text), 500, {"connection": "close"})
