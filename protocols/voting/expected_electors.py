"""How a restored mesh remembers the number of electors that its votes wait for.

A restore leaves one elector, which could certify anything alone. So it puts the former number under
a key of the strong board, where every peer can read it with the same quorum that a vote needs.
Nothing else creates the key, so a peer that has once seen it absent need never look again.
"""

from typing import Annotated

import msgspec

from mesh.limits import LATEST_MS, UNDECODABLE
from protocols.voting.electorate import ELECTORS_LIMIT
from protocols.wire import CountField

EXPECTED_KEY = "mesh/restore/electors"
WAIT_MS = 10 * 60_000
"""How long after the first start of a restored mesh its votes go on with fewer electors."""


class ExpectedElectors(msgspec.Struct, frozen=True):
    """The value of the key.

    Until the first start, `until_ms` is a date that takes as many bytes as the real one, so that
    even a full ledger accepts the change.
    """

    electors: Annotated[int, msgspec.Meta(ge=1, le=ELECTORS_LIMIT)]
    until_ms: CountField = LATEST_MS


def expected_in(value: bytes | None) -> ExpectedElectors | None:
    """Decode the key's value. Any member can write the key, so an invalid one counts as absent."""
    try:
        return msgspec.msgpack.decode(value, type=ExpectedElectors) if value else None
    except UNDECODABLE:
        return None
