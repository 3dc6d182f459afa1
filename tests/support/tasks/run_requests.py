"""Sends requests about a run, and waits for their answers."""

from protocols.tasks import commands, events
from tests.support.tasks.handlers import Handler, begin, workflow
from tests.support.tasks.mesh import skill, spec

OLD, NEW = workflow(), workflow(version="2", retries=7)
MARKED = b'{"sensitive": true}'


def send(made, wanted, at="b"):
    made.request += 1
    made[at].command(commands.AskAboutRun(made.request, wanted))
    return made.request


def told(made, request, at="b"):
    return [event for event in made[at].seen(events.RunAnswered) if event.request == request]


def answered(made, wanted, at="b"):
    request = send(made, wanted, at)
    made.run_until(lambda: told(made, request, at))
    return told(made, request, at)[0]


def running(*skills):
    made, _ = begin(skill("other"), OLD, *skills or (NEW,))
    (task,) = made["a"].submit(spec("flow", "input", version="1", strategy="least_loaded"))
    handler = Handler(made, made["a"], task)
    handler.again()
    return made, handler
