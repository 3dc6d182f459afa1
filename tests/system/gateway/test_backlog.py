"""An autoscaler is never told that there is no work while some of it cannot be counted."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from mesh.gateway.routes.backlog import get_backlog
from mesh.local.errors import Refused


def get(skills, missing):
    async def ask(verb, arguments):
        return {"skills": skills, "missing": missing}

    caller = SimpleNamespace(client=SimpleNamespace(ask=ask))
    return json.loads(asyncio.run(get_backlog(caller, "render")).body)


def test_a_partial_count_is_marked_and_a_partial_zero_is_refused():
    assert get([{"backlog": 0}], []) == {"backlog": 0, "complete": True}
    assert get([{"backlog": 2}], [7]) == {"backlog": 2, "complete": False}
    with pytest.raises(Refused, match="Unavailable"):
        get([{"backlog": 0}], [7])
    with pytest.raises(Refused, match="UnknownSkill"):
        get([], [])
