"""Makes a file's data durable, for peers and for the processes of users alike."""

import errno
import fcntl
import os

_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY)


def sync_file(descriptor: int, *, data_only: bool = False) -> None:
    """Make what was written survive a power cut. `data_only` may leave out the file's times.

    On macOS, fsync leaves the data in the drive's cache, and only F_FULLFSYNC flushes that.
    """
    if (full_sync := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
        except OSError as error:
            # Some network file systems lack it. Any other error may mean that data was lost.
            if error.errno not in _UNSUPPORTED:
                raise
        else:
            return
    sync = getattr(os, "fdatasync", os.fsync) if data_only else os.fsync
    sync(descriptor)
