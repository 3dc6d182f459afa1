"""An autoscaler is never told that there is no work while some of it cannot be counted."""

import asyncio
import json
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
import trio

from mesh.gateway.routes.backlog import get_backlog
from mesh.local.errors import Refused
from mesh.runtime.local_server.cluster.backlog import BacklogService
from mesh.runtime.local_server.leaders import LeaderClient
from protocols.tasks.events import LeaderAnswered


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


def test_a_silent_partition_is_given_less_than_the_three_seconds_of_keda():
    def submit(command):
        assert 0 < command.wait_ms < 3000
        answer = SimpleNamespace(refusal="Unavailable")
        leaders.notify(LeaderAnswered(request=command.request, answer=answer))

    core, driver = MagicMock(partitions=SimpleNamespace(count=1)), MagicMock(submit=submit)
    leaders = LeaderClient(core, driver)
    backlog = BacklogService(core, driver, leaders).verbs()["backlog"]
    assert trio.run(backlog, {"skill": "render"})["missing"] == [0]
