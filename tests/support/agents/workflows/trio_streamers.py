"""A workflow with streaming steps on trio's event loop."""

from mesh import Agent, Context
from tests.support.agents.workflows.streamers import stumble

agent = Agent("trio-streamers", loop="trio")


@agent.workflow(strict=True, retries=0)
async def stumble_on_trio(ctx: Context) -> list[str]:
    return await stumble(ctx)
