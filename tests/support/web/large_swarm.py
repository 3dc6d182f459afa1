"""Fifty agents of a news desk, for the map. Some are rivals, and the others all differ."""

import zlib

from mesh import Agent, Bid, Context

RIVALS = {
    # skill: prefix, next prefix, agents
    "triage": ("tips/", "leads/", "sorter-fast sorter-careful sorter-local"),
    "research": (
        "leads/", "notes/",
        "politics courts health science sport arts business climate schools transport housing "
        "crime travel food",
    ),
    "write": ("notes/", "drafts/", "brief long-read plain live-blog witty"),
    "translate": (
        "stories/", "editions/", "french german spanish italian polish dutch turkish hindi",
    ),
}  # fmt: skip
LONERS = {
    # agent: what it reacts to, and where it writes; a name without a slash is a topic
    "spam-filter": ("tips/", "spam/"), "geocoder": ("leads/", "places/"),
    "mapmaker": ("places/", "figures/"), "archivist": ("notes/", "archive/"),
    "fact-checker": ("drafts/", "checks/"), "lawyer": ("drafts/", "concerns"),
    "editor": ("drafts/", "stories/"), "illustrator": ("drafts/", "figures/"),
    "ombudsman": ("concerns", "cases/"), "publisher": ("stories/", "published"),
    "indexer": ("stories/", "index/"), "newsletter": ("published", "outbox/"),
    "social": ("published", "outbox/"), "analytics": ("published", "metrics/"),
    "corrector": ("checks/", "corrections/"), "printer": ("editions/", "outbox/"),
}  # fmt: skip
IDLE = ("payroll", "helpdesk", "calendar", "dictionary")


async def _pass_on(ctx: Context, name: str, target: str) -> None:
    if target.endswith("/"):
        await ctx.board.put(target + name, 1)
    else:
        await ctx.publish(target, {"key": name})


def _rival(name: str, skill: str, source: str, target: str) -> Agent:
    agent = Agent(name)

    @agent.on(source, name=skill)
    async def work(ctx: Context, key: str) -> None:
        ctx.spend(usd=0.01 * len(name))
        await _pass_on(ctx, key.rpartition("/")[2], target)

    @agent.quote(skill)
    def bid(key: str) -> Bid:
        return Bid(cost=zlib.crc32(f"{key} {name}".encode()) % 1000)

    return agent


def _loner(name: str, source: str, target: str) -> Agent:
    agent, skill = Agent(name), name.replace("-", "_")

    async def work(ctx: Context, key: str) -> None:
        if name == "geocoder" and key.endswith("3"):
            raise LookupError("there is no such place")
        await _pass_on(ctx, key.rpartition("/")[2], target)

    work.__name__ = skill
    declare = agent.on if source.endswith("/") else agent.subscribe
    declare(source, name=skill, retries=0)(work)
    return agent


def _idle(name: str) -> Agent:
    agent = Agent(name)
    agent.skill(name=f"ask_{name}")(lambda: "done")
    return agent


AGENTS = [
    *(
        _rival(name, skill, source, target)
        for skill, (source, target, names) in RIVALS.items()
        for name in names.split()
    ),
    *(_loner(name, *ends) for name, ends in LONERS.items()),
    *map(_idle, IDLE),
]
globals().update({f"agent_{number}": agent for number, agent in enumerate(AGENTS)})
