"""Strict turns of an actor in the test's process, on a memory that follows their cut records."""

from mesh.agent import Agent, Context
from mesh.local.ipc.codec import encode_value
from mesh.local.messages import Keep, Kept, KeptStep, Part
from tests.support.frameworks.attempts import FreePort, Workflow
from tests.support.workers.custody import decode


class TurnPort(FreePort):
    def send(self, message):
        if isinstance(message, Keep) and message.kind in ("memory", "steer"):
            self.custody.apply(message)
        if isinstance(message, Keep) and message.kind == "peek":
            self.start_soon(self._answer_peek, message)
        elif not isinstance(message, Part):
            super().send(message)

    async def _answer_peek(self, asked):
        memory = dict(self.custody.memory)
        value = encode_value([_result(memory, *operation) for operation in decode(asked.body)])
        told = KeptStep(place=asked.place, kind=asked.kind, label="", state="done", value=value)
        self.children.receive(Kept(request=asked.request, steps=[told]))


class Turn(Workflow):
    """`body` is given the context. The memory is what the turn `after` has left."""

    port = TurnPort

    def __init__(self, body, after=None):
        super().__init__(body)
        self.page = 1000
        self.inputs = {"user": "ada", "text": ""}
        self.waiting = []
        """The texts of the calls that wait to steer it."""
        self._first = after.memory if after else {}
        self._memories = {}

        async def chat(ctx: Context, user: str, text: str):
            return await body(ctx)

        agent = Agent("a")
        agent.actor("chat", key="user").handler(busy="steer", strict=True)(chat)
        (self.skill,) = agent.skills.values()

    @property
    def memory(self):
        return [self._first, *(self._memories[at] for at in self.ended if at in self._memories)][-1]

    def apply(self, asked):
        if asked.kind == "steer":
            value, self.waiting = [{**self.inputs, "text": each} for each in self.waiting], []
        else:
            memory = self._memories[asked.place] = {
                name: list(each) for name, each in self.memory.items()
            }
            value = [_result(memory, *operation) for operation in decode(asked.body)]
        self.steps[asked.place] = KeptStep(
            place=asked.place, kind=asked.kind, label=asked.label, state="open",
            fingerprint=asked.fingerprint,
        )  # fmt: skip
        self.end(asked.place, value)


def _result(memory, verb, name, values, start, count):
    items = memory.setdefault(name, [])
    match verb:
        case "set" | "delete":
            memory[name] = values
        case "get":
            return list(items)
        case "range":
            return items[start:][:count]
        case "names":
            return sorted(each for each in memory if memory[each] and each.startswith(name))
        case "pop":
            return [items.pop()] if items else []
        case "append" | "length":
            items += values
            return len(items)
    return None
