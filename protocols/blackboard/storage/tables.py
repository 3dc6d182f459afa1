"""The tables of the blackboard's store. The first byte of a row's key names its table.

A *cell name* is a key, a zero byte, a type and a field. An *op id* is this peer's number for a
chain, the op's number and its hash. A *segment id* is such a chain number, the number of the
segment's last op, and the hash of its header. Numbers are big-endian, so that they sort.
"""

SUMMARY = b"!"
"""A single row with the state that the blackboard keeps in memory (`store.Summary`)."""
CHAINS = b"g"
"""Maps a chain's number to its state, once the summary would have to list retired chains."""
KEYS = b"k"
"""Maps a key to the number of its live ops and the position of its last change."""
PUTS, DELETES = b"c", b"d"
"""Map a cell name to the cell's live ops. A cell with only tombstones is in `DELETES`."""
CHANGES = b"o"
"""Maps a position in this peer's order of changes to the key that last changed there."""
SEGMENTS = b"s"
"""Maps a segment id to the segment's signed header."""
LEAVES = b"l"
"""Maps the id of each stored op to its segment and its cell."""
PRUNED = b"p"
"""Maps a segment id, a first leaf and a level to the hash of a pruned Merkle subtree."""
HELD, SET_ASIDE = b"h", b"a"
"""Map an op id to an op that is stored but not live, because it is held back or set aside."""
TOMBSTONES = b"t"
"""Maps the id of a live tombstone to the parts of it that garbage collection reads."""
ENDS = b"e"
"""Maps an expiry time and an op id to the parts of that live op that garbage collection reads."""
SPANS = b"x"
"""Maps a span of time to the sum of the hashes of the live ops that expire in it."""
TRIES, REPEATED = b"r", b"q"
"""`TRIES` maps an edit and an op's hash to a live receipt.

`REPEATED` has an empty row for each edit that has several receipts.
"""
