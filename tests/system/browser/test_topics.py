"""The view of topics."""

import pytest
from playwright.sync_api import expect

from mesh.web.views.topics import PAGE
from tests.support.processes.rig import local_mesh
from tests.support.web.chromium import press, rows, visit

AGENT = """
from mesh import Agent, Context

agent = Agent("billing")

@agent.subscribe("orders", name="billing")
async def bill(ctx: Context) -> None:
    await ctx.ask("Go on?")
"""


@pytest.fixture(scope="module")
def mesh(browser, tmp_path_factory):
    file = tmp_path_factory.mktemp("topics") / "billing.py"
    file.write_text(AGENT)
    with local_mesh(file.parent, 1, [str(file)]) as made:
        yield made


def test_the_lag_of_a_subscription_is_shown_and_follows_its_topic(page, client):
    visit(page, "/topics")
    expect(rows(page, "Topics")).to_contain_text("runs bill")
    expect(rows(page, "Topics")).to_contain_text("7 d")
    client.publish_many("orders", [{}] * 3, keys="aab")
    lag = rows(page, "Topics").get_by_role("cell").filter(has_text="2 in flight")
    expect(lag).to_contain_text("3")
    for number in range(PAGE):
        client.publish(f"unheard.{number:02}")
    expect(rows(page, "Topics")).to_have_count(PAGE)
    press(page, "Next")
    expect(rows(page, "Topics")).to_have_count(1)
