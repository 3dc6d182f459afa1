"""The rows of a partition that holds nothing."""

from contextlib import nullcontext
from types import SimpleNamespace

EMPTY = SimpleNamespace(
    last_commit=0, get=lambda key: None, scan=lambda *limits: [], inspecting=nullcontext
)
