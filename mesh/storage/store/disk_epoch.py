"""Tells whether a peer's folder may have lost writes since an earlier start."""

import secrets
from pathlib import Path
from uuid import UUID

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_BITS = 63


def disk_epoch(is_copy: bool) -> int:
    """Return a number that changes when the host boots and when the folder is a copy.

    It is 0 on a system that does not identify its boots.
    """
    if is_copy:
        return secrets.randbits(_BITS)
    try:
        return UUID(_BOOT_ID.read_text(encoding="ascii").strip()).int % (1 << _BITS)
    except (OSError, ValueError):
        return 0
