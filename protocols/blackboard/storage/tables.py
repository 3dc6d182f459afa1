"""The tables of the blackboard's store. The first byte of a row's key names its table.

A *cell name* is a key, a zero byte, a type and a field. An *op id* is this peer's number for a
chain, the op's number and its hash. A *segment id* is such a chain number, the number of the
segment's last op, and the hash of its header. Numbers are big-endian, so that they sort.
"""

ON_DISK = "board.store"
"""The name of these rows in `protocols.versions.INTRODUCED`."""

SUMMARY = b"!"
"""A single row, with all that the blackboard holds in memory about the others."""
KEYS = b"k"
"""By key: how many live ops it has, and when it last changed."""
PUTS, DELETES = b"c", b"d"
"""By cell name: its live ops. A cell that has only tombstones is in the second table."""
CHANGES = b"o"
"""By position: the key whose last change that was."""
SEGMENTS = b"s"
"""By segment id: its signed header."""
LEAVES = b"l"
"""By op id: the segment and the cell of an op that is kept."""
PRUNED = b"p"
"""By segment id, first leaf and level: the hash of a subtree whose ops have been dropped."""
HELD, SET_ASIDE = b"h", b"a"
"""By op id: an op that is kept but is not live."""
TOMBSTONES = b"t"
"""By op id: what garbage collection needs to know of a live tombstone."""
ENDS = b"e"
"""By time of expiry and op id: the same of a live op that expires."""
SPANS = b"x"
"""By span of time: the sum of the hashes of the live ops that expire in it."""
TRIES, REPEATED = b"r", b"q"
"""By edit and hash: a live receipt. By edit: an empty row if it has several."""
