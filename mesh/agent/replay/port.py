"""Stands in for the peer while a history is replayed. Nothing that a handler does leaves it."""

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, TypeVar

import msgspec

from mesh.agent.context.spending import LIMIT, SPEND
from mesh.agent.jobs.children import Child, Children
from mesh.agent.jobs.parking import Parking
from mesh.agent.masking.redaction import redactor
from mesh.agent.records.step_records import DONE
from mesh.agent.vault import NoSecret, vault
from mesh.local.errors import Refused
from mesh.local.messages import NIL, KeptStep, LocalJob, LocalMessage, Park, Submit
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.verbs import Sender, verbs_of

T = TypeVar("T")
Ask = Callable[[BoardAsked], Awaitable[Any]]


class ReplayPort:
    """The port of a context that only replays.

    Args:
        steps: the history.
        read_blob: answers the requests that read a blob.
        secret: gives the value of a secret.
    """

    peer = "replay"
    labels: tuple[str, ...] = ()
    is_on_loop = True

    def __init__(
        self, steps: list[KeptStep], read_blob: Ask, secret: Callable[[str], str] = vault.secret
    ) -> None:
        self.children = _Records(steps, read_blob)
        self._secret = secret
        self._parking = Parking(0, self.send, lambda is_free: None)

    def send(self, message: LocalMessage) -> None:
        """Drops the message. A handler that wants its slot back has it at once."""
        if isinstance(message, Park) and not message.waiting:
            self._parking.resume()

    def parking(self, job: int) -> Parking:
        """Return the object that tracks whether the replay holds its slot or has parked."""
        return self._parking

    def secret(self, name: str) -> str:
        """Return the value of a secret."""
        return self._secret(name)

    def run_on_loop(self, job: int, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Refuses, because only the functions of steps run in threads."""
        raise _not_in_replay("a request from a thread")


class _Records(Children):
    """Answers from the history, and refuses whatever would change something."""

    def __init__(self, steps: list[KeptStep], read_blob: Ask) -> None:
        super().__init__(lambda message: None)
        self._steps = steps
        self._read_blob = read_blob

    async def recall(self, job: LocalJob, after: int | None = None) -> list[KeptStep]:
        return self._steps if after is None else []

    async def ask(self, asked: BoardAsked, ends_with: Child | None = None, *, job: int = 0) -> Any:
        if asked.verb not in verbs_of(Sender.REPLAY):
            raise _not_in_replay(asked.verb)
        return await self._read_blob(asked)

    async def submit(self, template: Submit, inputs: list[msgspec.Raw]) -> list[Child]:
        raise _not_in_replay(f"a call of {template.skill}")

    async def keep(
        self,
        job: LocalJob,
        place: str,
        kind: str,
        label: str,
        body: msgspec.Raw = NIL,
        fingerprint: str = "",
        on_read: Callable[[], None] | None = None,
    ) -> KeptStep:
        if kind not in (SPEND, LIMIT):
            raise _not_in_replay(f"the step {label}")
        return KeptStep(place=place, kind=kind, label=label, state=DONE)


def _not_in_replay(what: str) -> Refused:
    return Refused(
        "Replaying", f"{what} is not in the recorded history, and a replay cannot start new work"
    )


def saved_blobs(blobs: Mapping[str, bytes]) -> Ask:
    """Return a function that reads blobs from an exported history, in place of a peer."""

    async def read(asked: BoardAsked) -> Any:
        name = asked.arguments["blob"]
        if name not in blobs:
            raise Refused(
                "NoHolder",
                f"the history does not have the blob {name}: it was gone, too large or at a peer "
                "that was away when the run was exported, or no recorded value refers to it",
            )
        content, at = blobs[name], asked.arguments.get("offset", 0)
        data = content[at : at + asked.arguments.get("bytes", 0)]
        return asked.read({"here": True, "have": len(content), "size": len(content), "data": data})

    return read


def secret_or_stand_in(name: str) -> str:
    """Return a secret, or a stand-in if it is missing. Fingerprints have only its name."""
    try:
        return vault.secret(name)
    except NoSecret:
        stand_in = f"<stand-in for the secret {name}>"
        redactor.keep_out(stand_in, name)
        return stand_in
