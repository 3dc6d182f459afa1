"""A host's disk: ext4 in an image file on a loop device, whose power can be cut.

A power cut is ext4's shutdown request without a log flush, which the kernel's own file system
tests (xfstests) use for the same purpose. The file system stops writing at once, and the next mount
recovers from its journal. What was only in the page cache is gone, whether it came from `write` or
from a memory map, so the cut is as real for SQLite's write-ahead log as for any other file.

The kernel also writes data back by itself after about half a minute, as on any machine. Torn
sectors, and drives that lie about their cache, are not simulated.
"""

import fcntl
import os
import struct
import subprocess
import time
from pathlib import Path

SIZE_BYTES = 4 * 2**30
"""The image is sparse."""
FORMAT = ("-q", "-b", "4096", "-J", "size=16", "-E", "lazy_itable_init=1,lazy_journal_init=1")
MOUNT_OPTIONS = "loop,noinit_itable,commit=600,noauto_da_alloc"
"""No commits on a timer and no implicit flush at a rename: a missing sync shows."""
SHUTDOWN = 0x8004587D
NO_LOG_FLUSH = 2
UNMOUNT_S = 60.0


class DiskError(Exception):
    """A disk could not be made, mounted, unmounted or cut off."""


class Disk:
    """A file system of its own.

    Attributes:
        path: where it is mounted.
    """

    def __init__(self, image: Path, path: Path) -> None:
        self.path = path
        self._image = image.resolve()
        path.mkdir(parents=True)
        with image.open("xb") as file:
            file.truncate(SIZE_BYTES)
        _run("mkfs.ext4", *FORMAT, str(image))
        self.mount()

    def mount(self) -> None:
        _run("mount", "-t", "ext4", "-o", MOUNT_OPTIONS, str(self._image), str(self.path))

    def unmount(self) -> None:
        """Waits for killed processes to close their files, and unmounts."""
        deadline = time.monotonic() + UNMOUNT_S
        while True:
            try:
                return _run("umount", str(self.path))
            except DiskError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)

    def cut_power(self) -> None:
        """Discards all that was not synced. The disk is usable after `unmount` and `mount`."""
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # On a bare mount point the request would shut down the file system around it.
            if _image_of(os.fstat(descriptor).st_dev) != self._image:
                raise DiskError(f"{self._image} is not mounted at {self.path}: mount it first")
            fcntl.ioctl(descriptor, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(descriptor)


def _image_of(device: int) -> Path | None:
    """The file behind a loop device, or None for any other device."""
    name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
    return Path(name.read_text().removesuffix("\n")) if name.exists() else None


def _run(*command: str) -> None:
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    if ran.returncode != 0:
        raise DiskError(f"`{' '.join(command)}` failed: {ran.stderr.strip()}")
