"""Which trace handlers, and what they ask for, belong to."""

import pytest

from mesh.agent import Agent, Context
from mesh.testing import LocalMesh

agent = Agent("tracers")
TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
TRACEPARENT = f"00-{TRACE}-{SPAN}-01"


@agent.skill
async def seen(ctx: Context) -> list[str]:
    return [ctx.traceparent[3:35], ctx.tracestate]


@agent.skill
async def asks(ctx: Context) -> list[list[str]]:
    own = ctx.options(traceparent=f"00-{'a' * 32}-{SPAN}-01")
    with_state = own.options(traceparent=own.traceparent, tracestate="mine=1")
    return [await each.call(seen) for each in (ctx, own, with_state)]


@pytest.mark.parametrize(
    ("given", "found"),
    [
        ({"traceparent": TRACEPARENT, "tracestate": "a=1, b=2"}, [TRACE, "a=1, b=2"]),
        ({"traceparent": TRACEPARENT, "tracestate": "no state"}, [TRACE, ""]),
        ({"traceparent": TRACEPARENT}, [TRACE, ""]),
    ],
    ids=["both", "unreadable", "none"],
)
def test_a_handler_sees_what_its_caller_gave(given: dict[str, str], found: list[str]) -> None:
    with LocalMesh(peers=2, agents=agent, seed=1) as mesh:
        assert mesh.client.options(**given).call(seen) == found


@pytest.mark.parametrize("given", ["", "no trace"])
def test_a_state_without_its_trace_goes_nowhere(given: str) -> None:
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        trace, state = mesh.client.options(traceparent=given, tracestate="a=1").call(seen)
        assert (len(trace), state) == (32, "")


def test_what_a_handler_asks_for_has_its_state_unless_it_begins_another_trace() -> None:
    with LocalMesh(peers=2, agents=agent, seed=1) as mesh:
        client = mesh.client.options(traceparent=TRACEPARENT, tracestate="a=1")
        assert client.call(asks) == [[TRACE, "a=1"], ["a" * 32, ""], [TRACE, "mine=1"]]
