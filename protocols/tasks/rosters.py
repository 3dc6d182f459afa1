"""The messages by which one peer lists the remote workers of another, for `mesh workers`.

The core only carries them, because it knows no single worker.
"""

from typing import Annotated

import msgspec

from protocols.signals import SKILLS_LIMIT, LabelsField
from protocols.wire import CountField, Message, NameField, TextField

PAGE_LIMIT = 256
"""The most workers in one page."""


class WorkerRow(msgspec.Struct, frozen=True, array_like=True):
    """One remote worker. `slots` and `running` are added up over its skills."""

    name: NameField
    state: NameField
    skills: Annotated[tuple[TextField, ...], msgspec.Meta(max_length=SKILLS_LIMIT)]
    labels: LabelsField
    slots: CountField
    running: CountField
    agents_digest: NameField
    why: TextField


class ListWorkers(Message, frozen=True, array_like=True, tag="tasks.list-workers"):
    """Asks for a peer's workers, without the first `skip`."""

    request: CountField
    skip: CountField


class WorkersListed(Message, frozen=True, array_like=True, tag="tasks.workers-listed"):
    """One page of a peer's workers."""

    request: CountField
    rows: Annotated[tuple[WorkerRow, ...], msgspec.Meta(max_length=PAGE_LIMIT)]
    has_more: bool
