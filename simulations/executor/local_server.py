"""Serves the local protocol to the clients and handlers of a simulated peer, without a socket.

It uses the production service, which turns requests into commands and events into replies.
"""

import random

import msgspec

from mesh.local.messages import (
    Ask,
    Attach,
    Cancel,
    Keep,
    LocalMessage,
    Part,
    Ping,
    Pong,
    Recall,
    Refused,
    Submit,
    Welcome,
)
from mesh.runtime.access.requests import Access
from mesh.runtime.local_server.arguments import decode_arguments
from mesh.runtime.local_server.connection import Link
from mesh.runtime.local_server.sessions import AttemptOf
from mesh.runtime.local_server.tasks.tasks import TaskService
from mesh.runtime.local_server.views.core_views import Views
from protocols.chains.messages import AwaitChain
from protocols.identity import text_id
from protocols.tasks.commands import CancelTasks, RedriveTasks, SubmitTasks
from protocols.tasks.events import ChildrenAccepted, SubmissionRefused, TasksAccepted
from protocols.voting.commands import CastAnswer, PutInOrder, TakeBack
from protocols.voting.events import PutInOrderDone
from simulations.clients.voting import Ordered
from simulations.executor.queries import EventFiles
from simulations.executor.services import VirtualServices, user_of
from simulations.executor.waits import After, VirtualWaits
from simulations.world.observations import CancelAsked, ChainCancelAsked
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

STARTS_MOST, ORDERS_MOST = 1 << 16, 1 << 32
"""Of a peer, and of one process of it: so all requests to the log have numbers of their own."""


class Driver:
    """Gives the services' commands to a simulated peer's core."""

    def __init__(self, world: World, peer: SimulatedPeer) -> None:
        self._world = world
        self._peer = peer
        self._core = peer.core
        self._numbers: dict[int, int] = {}
        self._first_order = (world.peers.index(peer) * STARTS_MOST + peer.starts) * ORDERS_MOST

    def submit(self, command: msgspec.Struct) -> None:
        """Passes a command to the peer's core, unless that peer's process has ended.

        Raises:
            Refused: the core does not want it.
        """
        if self._peer.core is not self._core:
            return
        if isinstance(command, SubmitTasks):
            # The world numbers submissions, so that checkers know them all apart.
            own = command.request
            refused = self._world.submit(
                self._peer, command, lambda request: self._numbers.update({request: own})
            )
        else:
            if isinstance(command, PutInOrder | TakeBack):
                number = self._first_order + command.request
                command = msgspec.structs.replace(command, request=number)
            if (liar := self._peer.liar) is not None:
                command = liar.commanding(command)
            if isinstance(command, CancelTasks):
                self._world.observe(self._peer, CancelAsked(command.task, command.gives_up))
            elif isinstance(command, AwaitChain) and command.cancel_by is not None:
                self._world.observe(self._peer, ChainCancelAsked(command.chain.hex()))
            elif isinstance(command, CastAnswer | RedriveTasks):
                self._world.observe(self._peer, command)
            refused = self._peer.submit(command)
        if refused is not None:
            raise refused
        if isinstance(command, PutInOrder):
            # Its results are judged by the blocks of the log. Histories of single keys would need
            # every write to read what it replaces, as only modelled clients do.
            self._world.observe(self._peer, Ordered(command.request, ()))

    def flush(self) -> None:
        """Does nothing, because a simulated peer executes each command at once."""

    def renumbered(self, event: msgspec.Struct) -> msgspec.Struct:
        """Returns an event with its request number translated back to the service's numbering."""
        if isinstance(event, TasksAccepted | ChildrenAccepted | SubmissionRefused):
            own = self._numbers.pop(event.request, 0)
            return msgspec.structs.replace(event, request=own)
        if isinstance(event, PutInOrderDone):
            return msgspec.structs.replace(event, request=event.request - self._first_order)
        return event


class SimulatedLocalServer:
    """Serves the clients and the handlers of one running peer."""

    def __init__(
        self,
        world: World,
        peer: SimulatedPeer,
        rng: random.Random,
        files: EventFiles | None,
        after: After,
        attempt_of: AttemptOf,
    ) -> None:
        """Creates the server of a running peer. `after` sets timers that end with that peer."""
        assert peer.core is not None, "it belongs to a peer that runs"
        self._rng = rng
        self._driver = Driver(world, peer)
        self._views = Views(peer.core, peer.name, peer.door, 0)
        self.questions = VirtualServices(
            world, peer, self._driver, self._views, files, after, attempt_of
        )
        self._tasks = TaskService(
            self._driver, self._views.find_peer, self._views.name_of, new_trace=self._traceparent,
            user_of=user_of, hints=peer.core.tasks, clients=self.questions.sessions.of_clients,
            output_schema=peer.core.tasks.output_schema,
        )  # fmt: skip
        self.access = Access(
            peer.core, self.questions.tokens, VirtualWaits(world, after), lambda _: None
        )
        self.welcome = Welcome(
            peer=text_id(peer.peer),
            name=peer.name,
            mesh=text_id(world.root),
            boot=peer.disk.boot,
            version="",
            terms=True,
            typed_values=True,
        )

    def pong(self, request: int) -> Pong:
        """Return the answer to a ping."""
        return Pong(request=request)

    def greeting(self, link: Link) -> Welcome:
        """Returns the welcome for a new client, with the hint for its idempotency keys."""
        return msgspec.structs.replace(self.welcome, hint=self._tasks.first_hint(link))

    def flush(self) -> None:
        """Does nothing, because a simulated peer starts on each request at once."""

    def notify(self, event: msgspec.Struct) -> None:
        """Passes an event of the peer's core on to the services that answer requests."""
        event = self._driver.renumbered(event)
        self._tasks.notify(event)
        self.questions.notify(event)

    def receive(self, link: Link, message: LocalMessage) -> None:
        """Handles a message from a client or a handler."""
        match message:
            case Submit():
                self._tasks.submit(link, message)
            case Cancel():
                self._tasks.cancel(link, message)
            case Attach():
                self._tasks.attach(link, message)
            case Keep():
                self._tasks.keep(link, message)
            case Recall():
                self._tasks.recall(link, message)
            case Part():
                self._tasks.add_part(message)
            case Ping():
                link.send(self.pong(message.request))
            case Ask():
                self._ask(link, message)
            case _:
                text = f"a simulated peer does not support {type(message).__name__} messages"
                self._refuse(link, message, "Unsupported", text)

    def forget(self, link: Link) -> None:
        """Forgets a client or handler that has disconnected. Its tasks keep running."""
        self._tasks.forget(link)

    def _ask(self, link: Link, ask: Ask) -> None:
        arguments = decode_arguments(ask.arguments)
        services = self.questions
        if self._tasks.take(link, ask, arguments, services.lookups, services.with_limits):
            return
        if services.knows(ask.verb):
            services.answer(link, ask, arguments)
        else:
            text = f"a simulated peer does not support the request {ask.verb!r}"
            self._refuse(link, ask, "UnknownVerb", text)

    def _refuse(self, link: Link, message: LocalMessage, kind: str, text: str) -> None:
        request = getattr(message, "request", 0)
        link.send(Refused(request=request, kind=kind, message=text))

    def _traceparent(self) -> str:
        return f"00-{self._rng.getrandbits(128):032x}-{self._rng.getrandbits(64):016x}-01"
