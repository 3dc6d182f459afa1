"""The exit statuses by which a long-running process tells its supervisor what to do."""

RESTART = 1
"""The failure may be temporary, so another start may succeed."""
NEEDS_REPAIR = 78
"""Every start will fail until a person acts. This is EX_CONFIG of ``sysexits.h``."""
