"""A fourth agent for the running mesh of specialists.py; see docs/how-to/bid-for-tasks.md."""

from specialists import specialist

agent = specialist("networks")
