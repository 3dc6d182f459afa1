"""A disk that a test can make look nearly full, or slow, to some processes of any release.

A preloaded library changes what the C library reports as free, and delays its syncs. No write
fails, as none does on a real disk with that much room. It needs Linux and a C compiler.
"""

import subprocess
from contextlib import contextmanager
from pathlib import Path

LIBRARY = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/statvfs.h>
#include <unistd.h>

#define SYNC(name) int name(int file) { \
    if (!access(FOLDER "/slow", F_OK)) usleep(500000); \
    return ((int (*)(int)) dlsym(RTLD_NEXT, #name))(file); }
#define MEASURE(name, Place) int name(Place place, struct statvfs64 *disk) { \
    int failed = ((int (*)(Place, void *)) dlsym(RTLD_NEXT, #name))(place, disk); \
    if (!failed && !access(FOLDER "/full", F_OK)) \
        disk->f_bavail = disk->f_bfree = (40 << 20) / disk->f_frsize; \
    return failed; }

SYNC(fsync) SYNC(fdatasync) MEASURE(statvfs64, const char *) MEASURE(fstatvfs64, int)
"""


class TroubledDisk:
    """The disk of the processes that are started with `environ`, and of their children."""

    def __init__(self, folder: Path) -> None:
        self._folder, library = folder, folder / "disk.so"
        folder.mkdir(parents=True)
        build = [
            "cc",
            "-shared",
            "-fPIC",
            f'-DFOLDER="{folder}"',
            "-o",
            library,
            "-xc",
            "-",
            "-ldl",
        ]
        subprocess.run(build, input=LIBRARY, text=True, check=True)
        self.environ = {"LD_PRELOAD": str(library)}

    @contextmanager
    def being(self, trouble: str):
        """Leave 40 MiB free (``full``), or take half a second for each sync (``slow``)."""
        (self._folder / trouble).touch()
        try:
            yield
        finally:
            (self._folder / trouble).unlink()
