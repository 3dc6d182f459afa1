"""A skill with a text index."""

from mesh import Agent

agent = Agent("indexed")


@agent.skill(slots=32, index_text=True)
async def reply(ticket: str, text: str) -> int:
    return len(text)
