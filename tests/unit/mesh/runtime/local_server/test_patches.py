"""An erasure names the patches in the results of its tasks."""

from types import SimpleNamespace as Fake

import msgspec

from mesh.runtime.local_server.tasks.patches import RESULTS_AT_ONCE, patches_of
from protocols.wire import encode


class Lookups:
    async def ask_all(self, commands):
        assert len(commands) <= RESULTS_AT_ONCE
        changes = [{"base": "b", "patch": {"blob": command(1).task}} for command in commands]
        return [Fake(view=Fake(value=msgspec.Raw(encode(it)))) for it in changes]


async def test_no_patch_is_left_out_however_many_results_there_are():
    blobs = [f"{number:064x}" for number in range(300)]
    views = [Fake(task=blob, state="done", is_workflow=False) for blob in blobs]
    assert await patches_of(views, Lookups()) == blobs
