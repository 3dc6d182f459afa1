"""Workflows that ask, and people who list and answer their questions."""

from typing import Any

from protocols.machine import SECOND_NS
from protocols.tasks import commands, events
from tests.support.protocols.chains import make_chain
from tests.support.tasks.handlers import Handler, ask, begin, workflow
from tests.support.tasks.keys import MESH, KeyOf
from tests.support.tasks.mesh import Mesh, raw

ROOT = KeyOf(MESH)


def asked(*questions: Any, names: str = "abc") -> tuple[Mesh, Handler]:
    """A leader `a` with a workflow that asks these."""
    made, handler = begin(workflow(), names=names)
    handler.keep(*(questions or (ask("1"),)))
    return made, handler


def wanted(made: Mesh, name: str, command: Any) -> Any:
    """What a peer tells whoever gave it a command."""
    peer = made[name]
    before = len(peer.events)
    peer.command(command)
    kinds = (events.QuestionsListed, events.GivenAnswered)

    def answers() -> list[Any]:
        return [event for event in peer.events[before:] if isinstance(event, kinds)]

    made.run_until(lambda: bool(answers()), 30 * SECOND_NS)
    (answer,) = answers()
    return answer


def listed(made: Mesh, name: str = "b", question: str = "", limit: int = 1000) -> Any:
    made.request += 1
    return wanted(made, name, commands.ListQuestions(made.request, question, limit))


def answered(
    made: Mesh, value: Any, name: str = "b", question: str = "", user: str = "ana", **more: Any
) -> Any:
    """Somebody at a peer answers the oldest question, or this one."""
    question = question or listed(made).questions[0].id
    made.request += 1
    credential = more.pop("credential", make_chain(MESH, ROOT, made[name].id))
    command = commands.AnswerQuestion(made.request, question, raw(value), user, credential, **more)
    return wanted(made, name, command)
