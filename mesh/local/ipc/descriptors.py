"""How a server divides its file descriptors, so that connections never take those of its files.

The system always gives out the lowest free number. So a server keeps the highest numbers for its
files if it ends every connection that has been given one of them, and it needs no count for that.
"""

import resource
import sys

RESERVE_LIMIT, RESERVE_SHARE = 256, 16
"""A server's reserve for its files is a sixteenth of its descriptors, up to 256."""


def descriptor_limit() -> int:
    """Return how many descriptors this process may have now."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def share_of_descriptors(share: int, most: int) -> int:
    """Return one in `share` of this process's descriptors, but no more than `most`."""
    return max(1, min(most, descriptor_limit() // share))


def is_reserved(number: int, reserves: int = 1) -> bool:
    """Return whether a connection must not keep this descriptor.

    Args:
        number: The descriptor.
        reserves: With 2, the connection also leaves a second reserve to more important ones.
    """
    limit = descriptor_limit()
    return number >= limit - reserves * min(RESERVE_LIMIT, limit // RESERVE_SHARE)
