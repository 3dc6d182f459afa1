"""The rows of a partition that holds nothing."""

from types import SimpleNamespace

EMPTY = SimpleNamespace(last_commit=0, get=lambda key: None, scan=lambda *limits: [])
