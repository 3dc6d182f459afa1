"""One A2A request on its way through the SDK, and what becomes of its errors.

A2A has no errors for a refused token, for overload or for an outage, and leaves these to HTTP. The
SDK would report them all as internal errors, so they are kept here, and replace its response.
"""

import contextlib
import logging
from collections.abc import AsyncGenerator, Iterator
from http import HTTPStatus
from typing import TypeVar

from a2a.server.context import ServerCallContext
from a2a.utils.errors import A2AError, InternalError, InvalidParamsError, UnsupportedOperationError

from mesh.gateway.a2a.tasks import Tasks
from mesh.gateway.auth import Caller
from mesh.gateway.operations import client_with_headers
from mesh.gateway.problems import as_refusal, problem_of
from mesh.local.errors import UNREACHABLE, MeshError, Refused, Unauthorized

T = TypeVar("T")
_A2A_ERRORS: dict[int, type[A2AError]] = {
    HTTPStatus.CONFLICT: UnsupportedOperationError,
    HTTPStatus.UNPROCESSABLE_ENTITY: InvalidParamsError,
}


class Exchange:
    """One request of a caller.

    Attributes:
        body: The request's decoded JSON, if it has any.
        may_have_acted: Whether the mesh has been asked to change something.
        delivered_to: The task that has received the request's message, or "".
        refusal: The failure to report as an HTTP error, unless a stream has already begun.
    """

    def __init__(self, caller: Caller) -> None:
        self.body: object = None
        self.caller = caller
        self.tasks = Tasks(client_with_headers(caller), caller.gateway.settings.a2a_skills)
        self.may_have_acted = False
        self.delivered_to = ""
        self.refusal: Refused | None = None

    def parameter(self, name: str) -> object:
        """Return a parameter of a GET or a JSON-RPC request as the caller wrote it, or None."""
        if self.caller.request.method != "POST":
            return self.caller.request.query_params.get(name)
        match self.body:
            case {"params": dict(parameters)}:
                return parameters.get(name)
        return None

    def closing(self, events: AsyncGenerator[T]) -> AsyncGenerator[T]:
        """Close a generator when the response ends, which the SDK does not do."""
        self.caller.stack.push_async_callback(events.aclose)
        return events

    def refusal_for(self, error: Exception) -> Refused:
        """Return a failure in a form that never denies an effect which may have happened."""
        refused = as_refusal(error, may_have_acted=self.may_have_acted)
        is_unknown = refused.outcome_unknown or (
            self.may_have_acted and refused.kind == UNREACHABLE
        )
        if self.delivered_to:
            why = (
                "the token is no longer valid"
                if isinstance(error, Unauthorized)
                else "cannot be read now"
            )
            text = f"task {self.delivered_to} has received the message, but {why}"
        elif is_unknown:
            text = "the mesh has not confirmed the request, which may have taken effect"
        else:
            return refused
        return Refused("OutcomeUnknown", f"{text}: a retry with the same messageId is safe")

    @contextlib.contextmanager
    def translating(self) -> Iterator[None]:
        """Turn the errors of a block into those of A2A."""
        try:
            yield
        except A2AError:
            raise
        except (MeshError, TimeoutError) as error:
            refused = self.refusal_for(error)
            problem = problem_of(refused)
            kind = _A2A_ERRORS.get(problem["status"], InternalError)
            if kind is InternalError:
                self.refusal = refused
            raise kind(problem["detail"], {"kind": refused.kind}) from None
        except Exception:
            # The SDK would send the exception's own text to the caller.
            logging.getLogger(__name__).exception("an A2A request has failed")
            raise InternalError("the gateway has failed: its log says why") from None


def exchange_of(context: ServerCallContext) -> Exchange:
    """Return the exchange, which the SDK passes on from ``auth`` in the request's scope."""
    exchange: Exchange = context.state["auth"]
    return exchange
