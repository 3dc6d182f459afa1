"""Admits requests to the web UI: none from another site, and none without a token.

All that changes the mesh comes over the page's socket, which a browser opens with its `Origin`.

The page's own token admits the operator. An access token of the mesh admits a `Caller`, and never
falls back to the operator.
"""

import hmac
import html
from urllib.parse import quote

from starlette.datastructures import MutableHeaders
from starlette.requests import HTTPConnection
from starlette.responses import HTMLResponse, PlainTextResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from starlette.websockets import WebSocketClose

from mesh.http.serving import brings, token_of
from mesh.local.errors import MeshError, Unauthorized
from mesh.local.grants import TOKEN_PREFIX
from mesh.web.callers import Caller, Callers

HEADERS = {
    # NiceGUI starts from inline scripts, and Vue compiles its templates in the browser.
    "Content-Security-Policy": "default-src 'self'; img-src 'self' data:; "
    "script-src 'self' 'unsafe-inline' 'unsafe-eval'; style-src 'self' 'unsafe-inline'; "
    "frame-ancestors 'none'; form-action 'self'; base-uri 'none'",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}
SIGN_IN = """<!doctype html><html lang="en"><title>stigmesh</title>
<meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">
<main style="font:16px/1.5 system-ui;max-width:22rem;margin:20vh auto;padding:1rem">
<h1>stigmesh</h1><p role="alert"><b>{problem}</b></p>
<p>This page needs a token from <code>mesh token create</code>, or the one that <code>mesh ui</code>
printed or was given in <code>MESH_UI_TOKEN</code>.</p>
<form><label>Token <input name="token" type="password" autofocus></label> <button>Open</button>
</form></main></html>"""
SIGN_OUT = "/sign-out"
UNCHECKED = "No peer can check your token now. This page tries again by itself.\n"
CALLER = "mesh.caller"
"""The key under which an admitted request's scope has its `Caller`, or None for the operator."""
OTHER_SITE = "Requests from other sites are refused. A proxy has to pass the Host header on.\n"


class Guard:
    """ASGI middleware that admits only the operator's `token` and the mesh's access tokens."""

    def __init__(self, app: ASGIApp, token: str, callers: Callers) -> None:
        assert token, "an empty token would admit everybody"
        self._app = app
        self._token = token
        self._callers = callers
        digest = hmac.digest(token.encode(), b"mesh ui", "sha256").hex()
        # Cookies know no ports: the pages of two meshes on one host need two names.
        self._cookie, self._proof = f"mesh-ui-{digest[:8]}", digest[8:]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Passes an admitted request on to the application, and answers any other itself."""

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        app = self._app
        if scope["type"] != "lifespan" and (own := await self._answer(HTTPConnection(scope))):
            app = own if scope["type"] == "http" else WebSocketClose()
        await app(scope, receive, send_with_headers)

    async def _answer(self, request: HTTPConnection) -> Response | None:
        if _is_from_another_site(request):
            return PlainTextResponse(OTHER_SITE, 403)
        if (request.scope.get("method"), request.scope["path"]) == ("POST", SIGN_OUT):
            response = RedirectResponse("/", 303)
            response.delete_cookie(self._cookie)
            return response
        try:
            return await self._admit(request)
        except Unauthorized as error:
            problem = html.escape(error.message[:1].upper() + error.message[1:])
            page = SIGN_IN.format(problem=problem)
            return HTMLResponse(page, 401, {"WWW-Authenticate": "Bearer"})
        except MeshError:
            return PlainTextResponse(UNCHECKED, 503, {"Retry-After": "3", "Refresh": "3"})

    async def _admit(self, request: HTTPConnection) -> Response | None:
        """Notes who has sent a request, or returns the answer to a browser that signs in."""
        token, caller = token_of(request), None
        is_browser = "text/html" in request.headers.get("accept", "")
        signs_in = is_browser and "token" in request.query_params
        if token.startswith(TOKEN_PREFIX):
            caller = await self._callers.check(token)
            if signs_in:
                return self._signed_in(request, self._callers.sign_in(token))
        elif brings(request, self._token):
            if signs_in:
                return self._signed_in(request, self._proof)
        else:
            caller = await self._owner_of(request.cookies.get(self._cookie, ""))
        request.scope[CALLER] = caller
        return None

    async def _owner_of(self, cookie: str) -> Caller | None:
        if not cookie:
            raise Unauthorized("you are not signed in")
        if hmac.compare_digest(cookie.encode(), self._proof.encode()):
            return None
        return await self._callers.resume(cookie)

    def _signed_in(self, request: HTTPConnection, cookie: str) -> Response:
        """Takes the token out of the address bar, and leaves a cookie for it."""
        query = request.url.remove_query_params("token").query
        path = "/" + quote(request.scope["path"].lstrip("/"))
        response = RedirectResponse(f"{path}?{query}" if query else path, 303)
        is_secure = request.headers.get("x-forwarded-proto") == "https"
        response.set_cookie(self._cookie, cookie, httponly=True, secure=is_secure)
        return response


def _is_from_another_site(request: HTTPConnection) -> bool:
    """Returns whether another site sent a request. A followed link only opens a view, so is not."""
    headers = request.headers
    if "origin" in headers:
        return headers["origin"].partition("://")[2] != headers.get("host")
    is_foreign = headers.get("sec-fetch-site") in ("cross-site", "same-site")
    return is_foreign and headers.get("sec-fetch-dest") != "document"
