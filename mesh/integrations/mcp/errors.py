"""How a call of an MCP tool fails; the names are the kinds of its task's error."""

import re

from mesh.agent.outcome import NoRetry, RetryAfter
from mesh.local.errors import MeshError

_TRACEBACK = re.compile(r'\n(?:Traceback \(|  \+ Exception Group Traceback|  File ")')


def without_traceback(message: str) -> str:
    """An error's own text, of the message of a task or a step."""
    return _TRACEBACK.split(message, maxsplit=1)[0]


class ToolFailed(NoRetry):
    """The server answered with an error."""


class ServerFault(MeshError):
    """A call did not get its answer; `wait_s` is how long the server asked us to wait."""

    def __init__(self, message: str, wait_s: float | None = None) -> None:
        super().__init__(message)
        self.wait_s = wait_s

    def for_retry(self) -> MeshError:
        """What a handler raises, so that its next attempt waits as long as the server asked."""
        return RetryAfter(self.wait_s, str(self)) if self.wait_s else self


class ServerUnavailable(ServerFault):
    """The server cannot be started or reached, or turned the request away: no tool has run."""


class ServerLost(ServerFault):
    """The connection ended during a call: the tool may have run."""


class OutcomeUnknown(NoRetry):
    """A tool that is not idempotent may have run, and is not called again."""

    def __init__(self, tool: str, why: str) -> None:
        super().__init__(
            f"the tool {tool} may have run, and is not called again: {why}. Check whether it had "
            f"its effect; if it is safe to run twice, use add_mcp(…, idempotent=[{tool!r}])"
        )
