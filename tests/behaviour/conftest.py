"""What tests of the simulated mesh share."""

from tests.support.local_mesh.fixtures import _an_empty_diary, agent
from tests.support.local_mesh.tables import _table_of_rules, peers

__all__ = ["_an_empty_diary", "_table_of_rules", "agent", "peers"]
