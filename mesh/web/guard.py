"""Who is let in: no other site, and where there is a token, nobody without it.

All that changes the mesh comes over the page's socket, which a browser opens with its `Origin`.
Without a token only loopback names are served, so that no site's name can be pointed at the port.
"""

import hmac
import ipaddress
from urllib.parse import quote, urlsplit

from starlette.datastructures import MutableHeaders
from starlette.requests import HTTPConnection
from starlette.responses import HTMLResponse, PlainTextResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send
from starlette.websockets import WebSocketClose

from mesh.serving import brings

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
<h1>stigmesh</h1><p>This page needs the token that <code>mesh ui</code> printed, or was given in
<code>MESH_UI_TOKEN</code>.</p><form><label>Token <input name="token" type="password" autofocus>
</label> <button>Open</button></form></main></html>"""
OTHER_SITE = "Requests from other sites are refused. A proxy has to pass the Host header on.\n"
OTHER_NAME = "Open this page as localhost, or set MESH_UI_TOKEN to serve it under other names.\n"


class Guard:
    """An ASGI application in front of another; `token` is "" for none."""

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app = app
        self._token = token
        digest = hmac.digest(token.encode(), b"mesh ui", "sha256").hex()
        # Cookies know no ports: the pages of two meshes on one host need two names.
        self._cookie, self._proof = f"mesh-ui-{digest[:8]}", digest[8:]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Passes a request on, or answers it."""

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        app = self._app
        if scope["type"] != "lifespan" and (own := self._answer(HTTPConnection(scope))):
            app = own if scope["type"] == "http" else WebSocketClose()
        await app(scope, receive, send_with_headers)

    def _answer(self, request: HTTPConnection) -> Response | None:
        if _is_from_another_site(request):
            return PlainTextResponse(OTHER_SITE, 403)
        if not self._token:
            is_ours = _is_loopback(request.headers.get("host", ""))
            return None if is_ours else PlainTextResponse(OTHER_NAME, 403)
        if brings(request, self._token):
            is_browser = "text/html" in request.headers.get("accept", "")
            return (
                self._signed_in(request) if is_browser and "token" in request.query_params else None
            )
        cookie = request.cookies.get(self._cookie, "")
        if hmac.compare_digest(cookie.encode(), self._proof.encode()):
            return None
        return HTMLResponse(SIGN_IN, 401, {"WWW-Authenticate": "Bearer"})

    def _signed_in(self, request: HTTPConnection) -> Response:
        """Takes the token out of the address bar, and leaves a cookie for it."""
        query = request.url.remove_query_params("token").query
        path = "/" + quote(request.scope["path"].lstrip("/"))
        response = RedirectResponse(f"{path}?{query}" if query else path, 303)
        is_secure = request.headers.get("x-forwarded-proto") == "https"
        response.set_cookie(self._cookie, self._proof, httponly=True, secure=is_secure)
        return response


def _is_from_another_site(request: HTTPConnection) -> bool:
    """A link that somebody follows is no such request: it only opens a view."""
    headers = request.headers
    if "origin" in headers:
        return headers["origin"].partition("://")[2] != headers.get("host")
    is_foreign = headers.get("sec-fetch-site") in ("cross-site", "same-site")
    return is_foreign and headers.get("sec-fetch-dest") != "document"


def _is_loopback(host: str) -> bool:
    try:
        name = urlsplit(f"//{host}").hostname or ""
        return name == "localhost" or ipaddress.ip_address(name).is_loopback
    except ValueError:
        return False
