"""Holds a write-back until the other reactions have seen the state that it is about to replace.

Only then can they keep that state, or report it as missed (`reactions/kept_states.py`).
"""

from mesh.core.peer import PeerCore
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.refusals import RETRY_NS
from protocols.board_view import KeyVersion
from protocols.errors import Refused
from protocols.reactions.requests import LookAtEntry, Observers
from protocols.tasks.ids import partition_of_name


async def await_observers(
    core: PeerCore, leaders: LeaderClient, request: LookAtEntry, version: KeyVersion
) -> None:
    """Wait until other reactions have seen an entry's version that a write-back is to replace.

    Their leaders have then committed their response to that version.

    Raises:
        Refused: Busy, with a time at which to try again.
    """
    try:
        partitions = core.tasks.features.reactions.observers_of(request, version)
        if partitions is None:
            first = partition_of_name(request.key, await leaders.count())
            told = await leaders.ask(first, request, Observers, is_write=False)
            partitions = tuple(each for each in told.partitions if each != first)
        if not partitions or not (await leaders.ask_each(request, Observers, partitions))[1]:
            return
        why = "a leader has not answered"
    except Refused as refused:
        why = refused.message
    raise Refused("Busy", f"the other reactions have yet to see {request.key}: {why}", RETRY_NS)
