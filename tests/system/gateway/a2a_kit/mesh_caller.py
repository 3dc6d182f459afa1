"""A plugin for the kit's pytest that changes its requests, and none of its checks.

The kit has no option for a token. It also uses one message id for many different messages, which
an agent that detects duplicates has to refuse, so each use gets a number.
"""

import itertools
import os
import re

import httpx

NUMBERS = itertools.count()
send = httpx.Client.send


def send_as_caller(client, request, **options):
    body = request.read()
    if not os.environ.get("KIT_REUSES_IDS"):
        body = re.sub(rb'("messageId": ?"[^"]+)', rb"\1-%d" % next(NUMBERS), body)
    headers = {name: value for name, value in request.headers.items() if name != "content-length"}
    headers["authorization"] = f"Bearer {os.environ['KIT_TOKEN']}"
    changed = httpx.Request(
        request.method, request.url, headers=headers, content=body, extensions=request.extensions
    )
    return send(client, changed, **options)


def pytest_configure():
    httpx.Client.send = send_as_caller
