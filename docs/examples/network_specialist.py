"""A fourth agent for the running mesh of specialists.py; see docs/build/bid-for-tasks.md."""

from specialists import specialist

agent = specialist("networks")
