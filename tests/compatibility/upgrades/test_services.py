"""Whom a peer believes about versions and reloads, and what it does when messages are lost."""

from types import SimpleNamespace

import pytest
import trio

from mesh.runtime.upgrades.reloads import RELOAD_S, REMEMBERED_LIMIT, SILENCE_S, ReloadService
from mesh.runtime.upgrades.versions import VersionService
from mesh.storage.version_file import VERSION_FILE
from protocols.errors import Refused
from protocols.identity import text_id
from protocols.reloads import FILES_LIMIT, ReloadReceived, ReloadRequest
from protocols.signals import MemberUp
from tests.compatibility.upgrades.version_pair import FINAL, NEW, NEXT, Pair

PEER = bytes(32)
ROW = {"target": "shop.py", "replaced": True, "error": "", "kept": []}


@pytest.mark.parametrize("is_trusted", [True, False])
async def test_a_version_is_learned_only_from_a_member_that_may_hold_replicas(
    is_trusted, tmp_path, monkeypatch, autojump_clock
):
    pair = Pair(NEW, FINAL)
    monkeypatch.setattr(pair.me.core.gossip, "may_hold_replicas", lambda peer: is_trusted)
    service = VersionService(pair.me.core, pair, tmp_path, set, lambda event: None)
    service.notify(MemberUp(pair.other.peer, "other", "", 1, 1, ()))
    with trio.move_on_after(1):
        await service.run()
    assert (pair.me.core.version.number == NEXT) is is_trusted
    assert (tmp_path / VERSION_FILE).exists() is is_trusted
    if not is_trusted:
        with pytest.raises(Refused, match="may hold replicas"):
            service.finalize(None)


class Loop:
    """A reload service that talks to itself, over a link that loses messages."""

    def __init__(self, nursery, *, loses=lambda n: False, takes_s=0, is_trusted=True, boot=1):
        self.loses, self.takes_s, self.rows, self.sent, self.reloads = loses, takes_s, [ROW], [], 0
        gossip = SimpleNamespace(
            record_of=lambda peer: SimpleNamespace(boot=1), may_hold_replicas=lambda _: is_trusted
        )
        core = SimpleNamespace(gossip=gossip, boot=boot)
        self.service = ReloadService(core, self, self.reload, self.problem)
        nursery.start_soon(self.service.run)

    def submit(self, command):
        self.sent.append(command.message)
        if not self.loses(len(self.sent)):
            self.service.notify(ReloadReceived(command.peer, command.message))

    async def reload(self):
        self.reloads += 1
        await trio.sleep(self.takes_s)
        return self.rows

    async def problem(self):
        return ""

    async def error(self):
        return (await self.service.reload_member({"peer": text_id(PEER)}))["error"]


async def test_a_slow_reload_runs_once_although_messages_are_lost(nursery, autojump_clock):
    loop = Loop(nursery, loses=lambda n: n % 5 < 3, takes_s=3 * SILENCE_S)
    assert (await loop.error(), loop.reloads) == ("", 1)


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"is_trusted": False}, "may hold replicas"),
        ({"boot": 2}, "restarted"),
        ({"loses": lambda n: True}, "did not report"),
    ],
)
async def test_a_reload_that_does_not_start_says_why(options, reason, nursery, autojump_clock):
    loop = Loop(nursery, **options)
    assert reason in await loop.error()
    assert loop.reloads == 0


async def test_an_endless_reload_is_given_up_and_keeps_others_out(nursery, autojump_clock):
    loop = Loop(nursery, takes_s=2 * RELOAD_S)
    assert "did not report" in await loop.error()
    assert "another reload" in await loop.error()


async def test_a_failure_is_reported_however_many_files_there_are(nursery, autojump_clock):
    loop = Loop(nursery)
    loop.rows = [ROW] * FILES_LIMIT + [ROW | {"replaced": False, "error": "x"}]
    assert "could not be loaded" in await loop.error()
    assert len(loop.sent[-1].files) == FILES_LIMIT


async def test_only_the_latest_reloads_are_remembered(nursery, autojump_clock):
    loop = Loop(nursery)
    for number in [*range(REMEMBERED_LIMIT + 1), 1, 0]:
        loop.service.notify(ReloadReceived(PEER, ReloadRequest(number, 1)))
        await trio.sleep(1)
    assert loop.reloads == REMEMBERED_LIMIT + 2
