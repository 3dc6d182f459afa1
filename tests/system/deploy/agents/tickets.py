"""An agent whose results show whether a task ran again."""

import uuid

from mesh import Agent

agent = Agent("tickets")


@agent.skill(wait_for_workers=True)
def ticket() -> str:
    return uuid.uuid4().hex
