"""An in-memory mesh for testing agents, with real handlers, injected faults and virtual time."""

from mesh.agent.replay import ReplayReport
from mesh.local.run_history import BadHistory, RunHistory
from mesh.testing.agents import LogLine
from mesh.testing.errors import BadRecording, ForeignAwait, NotRecorded, Violation
from mesh.testing.local_mesh import LocalMesh
from mesh.testing.replaying import ReplayMismatch, replay

__all__ = [
    "BadHistory",
    "BadRecording",
    "ForeignAwait",
    "LocalMesh",
    "LogLine",
    "NotRecorded",
    "ReplayMismatch",
    "ReplayReport",
    "RunHistory",
    "Violation",
    "replay",
]
