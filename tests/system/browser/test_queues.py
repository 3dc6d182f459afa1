"""The view of queues."""

import pytest
from playwright.sync_api import expect

from tests.support.processes.rig import local_mesh
from tests.support.web.chromium import rows, visit


@pytest.fixture(scope="module")
def mesh(browser, tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("queues"), 1) as made:
        yield made


def test_a_queue_shows_who_holds_a_task_and_what_blocks_another(page, client):
    client.add_queue("fix", takers="coder-*")
    first = client.submit("fix", bug=1)
    client.options(after=first).submit("fix", bug=2)
    client.renew(client.take("fix", taker="ann", wait=30), progress="<b>reproduced</b>")
    visit(page, "/queues")
    expect(rows(page, "Queues")).to_contain_text("coder-*")
    page.get_by_role("link", name="fix").click()
    expect(rows(page, "Tasks")).to_contain_text(["<b>reproduced</b>", f"predecessor {first.id}"])
    expect(rows(page, "Tasks").first).to_contain_text("ann")
