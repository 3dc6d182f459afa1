"""The errors that a simulated mesh raises in a test, even if a handler catches them."""

from mesh.local.errors import MeshError
from simulations.world import Violation as Violation

WAYS_OUT = (
    "Under LocalMesh a handler may wait for its context only (ctx.call, ctx.submit, ctx.map, "
    "ctx.gather, ctx.sleep): then the seed decides what comes next, and time is virtual. "
    "To wait for time, `await ctx.sleep(seconds)`; to wait for several calls, `ctx.gather`. "
    "What talks to the outside belongs into a skill of its own, or a step of a workflow, whose "
    "answers a test replays: "
    "run the test once with LocalMesh(record=FILE), then with LocalMesh(replay=FILE)"
)


class ForeignAwait(MeshError):
    """A handler in a `LocalMesh` test awaited something other than its context, such as real I/O.

    The simulation cannot control such a wait. Move it into a skill or step of its own, and record
    that with ``LocalMesh(record=…)``.
    """


class NotRecorded(MeshError):
    """A ``LocalMesh(replay=…)`` test made a call for which its recording has no result."""


class BadRecording(MeshError):
    """A file is not a valid `LocalMesh` recording of skill results, or a result cannot be saved."""


def foreign_await(skill: str, what: str) -> ForeignAwait:
    """The error for a handler of `skill` that awaits `what`."""
    return ForeignAwait(f"skill {skill} waits for {what}. {WAYS_OUT}.")
