"""Conversations with a LangGraph graph whose thread is in an actor's memory."""

import msgspec
from langgraph.graph import START, MessagesState, StateGraph

import mesh
from mesh.integrations.langgraph import MeshSaver
from tests.support.frameworks.turns import Turn

SAVER = MeshSaver(mesh.Agent("a").actor("chat", key="user"))
CONFIG = {"configurable": {"thread_id": "ada"}}


def chain(*nodes, state=MessagesState, saver=SAVER):
    named = [(f"node{number}", each) for number, each in enumerate(nodes)]
    return StateGraph(state).add_sequence(named).add_edge(START, "node0").compile(saver)


def invoking(input):
    return lambda graph: graph.ainvoke(input, CONFIG)


def streaming(input, **options):
    return lambda graph: listed(graph.astream(input, CONFIG, **options))


async def listed(chunks):
    return [each async for each in chunks]


class Conversation:
    def __init__(self, graph):
        self.graph, self.last = graph, None

    def turn(self, action):
        self.last = Turn(lambda ctx: action(self.graph), self.last)
        return self.last

    def do(self, action):
        return self.turn(action).run()

    @property
    def size(self):
        return len(msgspec.msgpack.encode([each for each in self.last.memory.values() if each]))
