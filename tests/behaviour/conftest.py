"""What tests of the simulated mesh share."""

from tests.support.local_mesh.fixtures import _an_empty_diary, agent

__all__ = ["_an_empty_diary", "agent"]
