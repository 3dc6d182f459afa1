"""The fixtures for tables of rules."""

from tests.support.local_mesh.tables import _table_of_rules, peers

__all__ = ["_table_of_rules", "peers"]
