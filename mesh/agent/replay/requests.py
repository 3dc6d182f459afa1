"""Answers a peer that has its worker replay a run before the run is moved to another version."""

from collections.abc import Awaitable, Callable

from mesh.agent.declaration.agent import Skill
from mesh.agent.failures.error_text import name_of, text_of
from mesh.agent.masking.redaction import redactor
from mesh.agent.replay.comparison import ReplayReport, replay_history
from mesh.agent.replay.port import Ask
from mesh.local.api.async_exports import read_history
from mesh.local.errors import Refused
from mesh.local.messages import Replay, Replayed
from mesh.local.run_history import RunHistory


async def answer_replay(
    request: Replay,
    skill: Skill,
    ask: Ask,
    replay: Callable[[Skill, RunHistory, Ask], Awaitable[ReplayReport]] = replay_history,
) -> Replayed:
    """Read the history of a run from the mesh, and replay it. This never raises.

    Args:
        request: names the run.
        skill: the version of the workflow that it is replayed against.
        ask: asks the peer, for the history and for blobs.
        replay: replays it; a simulated mesh does that off its virtual clock.
    """
    try:
        history = await read_history(ask, request.task, sensitive=True)
        if history.skill != skill.name:
            text = f"it is a run of {history.skill}, not of {skill.name}"
            return Replayed(request=request.request, refusal="OtherSkill", message=text)
        if history.event is not None:
            history = await read_history(ask, request.task, sensitive=True, version=skill.version)
        report = await replay(skill, history, ask)
    except Refused as error:
        return Replayed(request=request.request, refusal=error.kind, message=error.message)
    except (Exception, SystemExit, BaseExceptionGroup) as error:  # noqa: BLE001  # The peer waits.
        text = redactor.clean(f"its replay failed with {name_of(error)}: {text_of(error)}")
        return Replayed(request=request.request, refusal="ReplayFailed", message=text)
    return Replayed(
        request=request.request,
        version=history.version,
        state=history.state,
        revision=history.revision,
        differences=list(report.differences),
    )
