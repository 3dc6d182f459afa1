"""Answers the ``replay`` command at a simulated peer, whose agents stand in for its workers."""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from mesh.agent import Skill
from mesh.agent.replay.comparison import ReplayReport
from mesh.agent.replay.port import Ask
from mesh.agent.replay.requests import answer_replay
from mesh.local import errors
from mesh.local.api.async_exports import with_blobs
from mesh.local.ipc.codec import encode_value
from mesh.local.ipc.value_encoding import decode_value
from mesh.local.messages import Replay
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.run_history import RunHistory
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.tasks.replays import ReplayAsked, answer_of, not_hosted
from protocols.errors import Refused
from simulations.executor.hosted_agents import HandlerSkill
from simulations.executor.replay_thread import replay_in_thread
from simulations.world.peer import SimulatedPeer


class VirtualReplays:
    """Replays runs against the agents of one peer. A replay takes no virtual time."""

    def __init__(self, peer: SimulatedPeer, verbs: Mapping[str, Callable[[Any], Any]]) -> None:
        """Takes the peer, and the functions that answer its other commands, by name."""
        self._peer = peer
        self._verbs = verbs

    async def replay(self, arguments: Any) -> dict[str, Any]:
        """Returns the differences between a run's history and a version of its workflow."""
        asked = checked(arguments, ReplayAsked)
        hosted = [
            each
            for each in self._peer.skills
            if isinstance(each, HandlerSkill)
            and (each.name, each.skill.version) == (asked.skill, asked.version)
        ]
        if not hosted:
            raise not_hosted(asked, self._peer.name)
        if not asked.task:
            return {}

        async def off_the_clock(skill: Skill, history: RunHistory, ask: Ask) -> ReplayReport:
            return replay_in_thread(skill, await with_blobs(ask, history), hosted[0].agent.loop)

        request = Replay(request=0, **msgspec.structs.asdict(asked))
        return answer_of(await answer_replay(request, hosted[0].skill, self._ask, off_the_clock))

    async def _ask(self, asked: BoardAsked) -> Any:
        try:
            answer = self._verbs[asked.verb](asked.arguments)
            value = await answer if hasattr(answer, "__await__") else answer
        except Refused as refused:
            raise errors.Refused(refused.kind, refused.message) from None
        return asked.read(decode_value(encode_value(value)))
