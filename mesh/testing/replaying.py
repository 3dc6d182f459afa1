"""Replays the history of a real run against new code in a test, without a mesh."""

from collections.abc import Callable
from typing import Any

from mesh.agent import Agent, Skill
from mesh.agent.declaration.agent import Loop
from mesh.agent.replay.comparison import ReplayReport
from mesh.local.run_history import PathLike, RunHistory
from protocols.tasks.skill_specs import version_order
from simulations.executor.replay_thread import replay_in_thread


class ReplayMismatch(AssertionError):
    """`replay` found that a workflow's code does not match the recorded history of a run.

    Attributes:
        report: The `ReplayReport`, which lists the differences.
    """

    def __init__(self, report: ReplayReport) -> None:
        lines = "".join(f"\n- {difference}" for difference in report.differences)
        super().__init__(
            f"{report.skill}@{report.version} does not replay the run {report.task}, which was "
            f"recorded by version {report.recorded_version}:{lines}"
        )
        self.report = report

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.report,), vars(self)


def replay(
    history: RunHistory | PathLike,
    code: Agent | Callable[..., Any],
    *,
    version: str = "",
    loop: Loop | None = None,
) -> ReplayReport:
    """Replays a recorded run against a workflow's code, and raises if they differ in any way.

    Use it in a test to check that changed code is compatible with existing runs. Only the handler
    runs: step functions, calls and model requests are not executed. The replay has its own event
    loop, so sync and async tests call this in the same way.

    Args:
        history: A file that ``mesh export`` wrote, or the result of `Client.export`.
        code: The workflow's function, or an agent that has a workflow of the recorded name.
        version: The version of the agent's workflow to use. The default is the highest.
        loop: ``"asyncio"`` or ``"trio"``. The default is the agent's, or asyncio for a function.

    Raises:
        ReplayMismatch: The code asks for other steps or passes other arguments, leaves recorded
            steps unread, or does not end as the recorded run did.
        BadHistory: The file is not a history.
        LookupError: The agent has no such workflow.
        TypeError: The function is not a workflow.
        TimeoutError: The handler blocks its event loop.
    """
    if not isinstance(history, RunHistory):
        history = RunHistory.load(history)
    skill = _workflow_of(code, history.skill, version)
    usual_loop: Loop = code.loop if isinstance(code, Agent) else "asyncio"
    report = replay_in_thread(skill, history, loop or usual_loop)
    if report.differences:
        raise ReplayMismatch(report)
    return report


def _workflow_of(code: Agent | Callable[..., Any], name: str, version: str) -> Skill:
    if not isinstance(code, Agent):
        skill: Skill | None = getattr(code, "__mesh_skill__", None)
        if skill is None or not skill.is_workflow:
            raise TypeError(f"{code!r} is neither an Agent nor a function with @agent.workflow")
        if version not in ("", skill.version):
            raise LookupError(f"this function is version {skill.version}, not {version}")
        return skill
    workflows = [skill for skill in code.skills.values() if skill.is_workflow]
    found = [each for each in workflows if each.name == name and version in ("", each.version)]
    if not found:
        wanted = f"{name}@{version}" if version else name
        has = ", ".join(f"{each.name}@{each.version}" for each in workflows) or "none"
        raise LookupError(f"the agent {code.name} has no workflow {wanted}; it has {has}")
    return max(found, key=lambda each: version_order(each.version))
