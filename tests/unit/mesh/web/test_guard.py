"""Who is let in."""

from pathlib import Path

import httpx
import pytest
from starlette.responses import PlainTextResponse

from mesh.web.callers import Callers
from mesh.web.guard import Guard

TOKEN = "a-token-for-this-test"
INSIDE = PlainTextResponse("inside")
NOBODY = Callers(Path("no-mesh"))


def client_of():
    transport = httpx.ASGITransport(Guard(INSIDE, TOKEN, NOBODY))
    return httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1:7470")


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"host": "localhost:9000", "origin": "http://localhost:9000"}, 200),
        ({"host": "[::1]:7470"}, 200),
        ({"sec-fetch-site": "cross-site", "sec-fetch-dest": "document"}, 200),
        ({"sec-fetch-site": "cross-site", "sec-fetch-dest": "iframe"}, 403),
        ({"sec-fetch-site": "same-site", "sec-fetch-dest": "script"}, 403),
        ({"origin": "http://127.0.0.1:7471"}, 403),
        ({"origin": "null"}, 403),
    ],
)
async def test_only_the_page_itself_is_served(headers, status):
    answer = await client_of().get(f"/?token={TOKEN}", headers=headers)
    assert answer.status_code == status
    assert "frame-ancestors 'none'" in answer.headers["content-security-policy"]


@pytest.mark.parametrize(
    ("query", "headers", "status"),
    [
        ("", {}, 401),
        ("?token=wröng", {}, 401),
        (f"?token={TOKEN}", {"host": "mesh.example"}, 200),
        ("", {"authorization": f"Bearer {TOKEN}"}, 200),
        (f"?token={TOKEN}", {"origin": "https://other.example"}, 403),
    ],
)
async def test_a_token_is_required_under_any_host_name(query, headers, status):
    assert (await client_of().get(f"/{query}", headers=headers)).status_code == status


async def test_a_browser_trades_the_token_for_a_cookie_and_stays_on_the_site():
    client = client_of()
    url = f"http://127.0.0.1:7470//runs?state=failed&token={TOKEN}"
    answer = await client.get(url, headers={"accept": "text/html"})
    assert answer.headers["location"] == "/runs?state=failed"
    assert "HttpOnly" in answer.headers["set-cookie"]
    assert TOKEN not in answer.headers["set-cookie"]
    assert (await client.get("/")).text == "inside"
    (name,) = client.cookies
    assert (await client_of().get("/", headers={"cookie": f"{name}=0"})).status_code == 401


async def test_the_socket_of_another_site_is_closed():
    sent = []

    async def send(message):
        sent.append(message["type"])

    headers = [(b"host", b"localhost"), (b"origin", b"https://other.example")]
    await Guard(INSIDE, TOKEN, NOBODY)({"type": "websocket", "headers": headers}, None, send)
    assert sent == ["websocket.close"]
