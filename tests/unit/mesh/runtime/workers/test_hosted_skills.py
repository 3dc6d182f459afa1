"""What a peer takes of a worker as its skills."""

import json
from pathlib import Path

import msgspec
import pytest

from mesh.local.messages import SkillDeclaration
from mesh.runtime.workers.hosted_skills import (
    CRASHES_LIMIT,
    HostedSkills,
    SkillConflict,
    skill_spec,
)
from mesh.runtime.workers.worker_process import WorkerProcess
from protocols.tasks.commands import HostSkills
from protocols.tasks.skill_specs import SKILL_SPEC_LIMIT
from protocols.wire import encode

SCHEMA = '{"type":"object"}'


def described_in(size: int) -> SkillDeclaration:
    """A skill whose description makes its spec so many bytes long."""
    skill = SkillDeclaration(
        name="long", version="1", input_schema=SCHEMA, output_schema=SCHEMA, description="x" * 40000
    )
    missing = size - len(encode(skill_spec(skill)))
    longer = msgspec.structs.replace(skill, description=skill.description + "x" * missing)
    assert len(encode(skill_spec(longer))) == size
    return longer


def test_a_skill_that_others_could_not_fetch_is_refused_where_it_is_declared() -> None:
    hosted: HostedSkills[str] = HostedSkills()
    with pytest.raises(
        SkillConflict, match=r"long@1 is described in 48 KiB \(49,153 bytes.*at most 48 KiB"
    ):
        hosted.add("link", None, "agent", [described_in(SKILL_SPEC_LIMIT + 1)])
    assert hosted.changed() == HostSkills(())
    hosted.add("link", None, "agent", [described_in(SKILL_SPEC_LIMIT)])
    known = hosted.changed()
    assert known is not None
    assert [spec.name for spec, _ in known.skills] == ["long"]


def test_a_skill_whose_schema_would_hold_up_its_callers_is_refused_where_it_is_declared():
    twice = {f"a{n}": {"allOf": [{"$ref": f"#/$defs/a{n + 1}"}] * 2} for n in range(30)}
    schema = json.dumps({"$ref": "#/$defs/a0", "$defs": twice | {"a30": {}}})
    hosted = HostedSkills()
    with pytest.raises(SkillConflict, match=r"slow@1 .* too expensive.*more than 65,536 steps"):
        hosted.add("link", None, "agent", [SkillDeclaration(name="slow", input_schema=schema)])
    assert hosted.changed() == HostSkills(())


def declared(hosted: HostedSkills[str]) -> tuple[int, bool]:
    """The slots of the skill, and whether it is sick."""
    command = hosted.changed()
    assert command is not None, "nothing has changed"
    ((_, slots),) = command.skills
    return slots, bool(command.sick)


def test_a_skill_is_sick_where_no_agent_that_has_it_can_work() -> None:
    hosted: HostedSkills[str] = HostedSkills()
    skill = SkillDeclaration(name="s", input_schema=SCHEMA, output_schema=SCHEMA, slots=2)
    for link in ("one", "two"):
        hosted.add(link, None, "agent", [skill])
    assert declared(hosted) == (4, False)
    assert hosted.ail("one", None, "agent", "down") == ""
    assert declared(hosted) == (2, False)
    assert hosted.links("s", "1") == ["two"]
    hosted.ail("two", None, "agent", "down too")
    assert declared(hosted) == (4, True)
    assert hosted.links("s", "1") == ["one", "two"]
    assert hosted.ailing() == [("agent", "down"), ("agent", "down too")]
    assert hosted.ail("one", None, "agent", "") == "down"
    assert declared(hosted) == (2, False)
    hosted.remove("two")
    assert hosted.changed() is None
    assert hosted.ailing() == []


def test_another_agent_of_the_same_worker_is_as_well_as_before() -> None:
    hosted: HostedSkills[str] = HostedSkills()
    for agent in ("sick", "well"):
        skill = SkillDeclaration(name=agent, input_schema=SCHEMA, output_schema=SCHEMA)
        hosted.add("link", None, agent, [skill])
    hosted.ail("link", None, "sick", "down")
    command = hosted.changed()
    assert command is not None
    assert command.sick == (("sick", "1"),)


def test_an_inline_skill_is_as_sick_as_its_agent() -> None:
    hosted: HostedSkills[str] = HostedSkills()
    skill = SkillDeclaration(name="s", input_schema=SCHEMA, output_schema=SCHEMA, inline=True)
    assert hosted.try_inline([skill], "agent")
    assert declared(hosted) == (1, False)
    hosted.ail("link", None, "agent", "down")
    assert declared(hosted) == (1, True)


def test_a_worker_that_never_comes_back_promises_nothing(tmp_path: Path) -> None:
    hosted: HostedSkills[str] = HostedSkills()
    worker = WorkerProcess("agent.py", socket=tmp_path, logs=tmp_path)
    skill = SkillDeclaration(name="s", input_schema=SCHEMA, output_schema=SCHEMA)
    hosted.add("link", worker, "agent", [skill])
    hosted.remove("link")
    withdrawn = []
    for worker.restarts in range(1, CRASHES_LIMIT + 2):
        withdrawn.append(hosted.crashed(worker))
    assert withdrawn == [False] * (CRASHES_LIMIT - 1) + [True, False]
    assert not hosted.is_promised("s", "1")
    assert hosted.changed() == HostSkills(())


@pytest.mark.parametrize(("schema", "is_marked"), [(SCHEMA, True), ("true", False), ("{", False)])
def test_stated_retries_are_advertised_and_conflict_with_no_default(schema, is_marked) -> None:
    hosted: HostedSkills[str] = HostedSkills()
    for link, is_stated in (("new", True), ("old", False)):
        skill = SkillDeclaration(name="s", input_schema=schema, stated_retries=is_stated)
        hosted.add(link, None, link, [skill])
    ((spec, slots),) = hosted.changed().skills
    assert (b'"stated_retries":true' in spec.input_schema, slots) == (is_marked, 2)
