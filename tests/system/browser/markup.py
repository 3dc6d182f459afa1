"""An agent that puts markup wherever the page shows what users wrote."""

from mesh import Agent, Context

MARKUP = "</script><img src=x onerror=hit=1>{{hit=2}}`${hit=3}`\"'&lt;**b**"
NAME = "<img src=x onerror=hit=4>"
agent = Agent("markup")


@agent.workflow(name=NAME, version="1", retries=1, backoff=0.01)
async def marked_up(ctx: Context, text: str) -> str:
    ctx.log(text, field=text)
    await ctx.call("repeat", text=text)
    await ctx.ask(text, options=[text], about=text)
    field = {"type": "string", "description": text, "default": text}
    await ctx.ask("A form", schema={"type": "object", "properties": {text: field}})
    raise ValueError(text)


@agent.skill()
async def repeat(text: str) -> str:
    return text
