"""A command's transcript and patch."""

import json

import pytest
from playwright.sync_api import expect

from tests.support.processes.commands import repository
from tests.support.processes.fleet import first_line
from tests.support.processes.rig import local_mesh, start_cli
from tests.support.web.chromium import visit

SAID = {"type": "item.completed", "item": {"type": "agent_message", "text": "<b>On it.</b>"}}


@pytest.fixture(scope="module")
def mesh(browser, tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("commands"), 1) as made:
        yield made


def test_a_transcript_is_followed_and_a_patch_is_a_diff(page, mesh, client, tmp_path):
    script = f"""echo '{json.dumps(SAID)}'; until [ -e {tmp_path}/go ]; do sleep 0.05; done
    echo '<i>new</i>' > old; printf '\\0' > zero"""
    words = ("offer", "fix", "--json", "--dir", str(mesh.path), "--clone", "--output", "jsonl")
    place = {"cwd": repository(tmp_path / "repo"), "environ": {"XDG_STATE_HOME": str(tmp_path)}}
    with start_cli(*words, "--", "sh", "-c", script, **place) as offer:
        try:
            first_line(offer)
            visit(page, f"/runs/{client.submit('fix').id}")
            expect(page.get_by_role("group", name="Transcript")).to_have_text("> <b>On it.</b>")
            (tmp_path / "go").touch()
            diff = page.get_by_role("group", name="Patch")
            expect(diff.locator(".added")).to_have_text("+<i>new</i>")
            expect(diff.locator(".removed")).to_have_text("-old")
            expect(diff).to_contain_text("The file is binary.")
        finally:
            offer.kill()
