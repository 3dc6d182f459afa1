"""The schema that a workflow's options produce, and what a leader makes of it."""

from mesh.agent import Agent, Context
from mesh.core.schemas import compile_schema
from protocols.tasks.skill_specs import KnownSkill, SkillSpec


def schema_of(**options):
    agent = Agent("a")

    @agent.workflow(**options)
    async def flow(ctx: Context) -> None: ...

    return agent.skills["flow", "1"].declaration().input_schema.encode()


def known(schema):
    return KnownSkill(SkillSpec("flow", "1", schema, b"{}"), compile_schema)
