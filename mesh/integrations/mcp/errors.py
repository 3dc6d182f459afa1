"""How a call of an MCP tool fails; the names are the kinds of its task's error."""

import re

from mesh.agent.outcome import NoRetry
from mesh.local.errors import MeshError

_TRACEBACK = re.compile(r'\n(?:Traceback \(|  \+ Exception Group Traceback|  File ")')


def without_traceback(message: str) -> str:
    """An error's own text, of the message of a task or a step."""
    return _TRACEBACK.split(message, maxsplit=1)[0]


class ToolFailed(NoRetry):
    """The server answered with an error."""


class ServerUnavailable(MeshError):
    """The server cannot be started or reached, or turned the request away: no tool has run."""


class ServerLost(MeshError):
    """The connection ended during a call: the tool may have run."""


class OutcomeUnknown(NoRetry):
    """A tool that is not idempotent may have run, and is not called again."""

    def __init__(self, tool: str, why: str) -> None:
        super().__init__(
            f"the tool {tool} may have run, and is not called again: {why}. Look at what it "
            f"changes; if twice does no harm, say add_mcp(…, idempotent=[{tool!r}])"
        )
