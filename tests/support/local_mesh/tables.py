"""Runs a table of rules on one simulated peer, and one of its rows on three.

Mark the test with `table_of_rules`, and give its mesh as many peers as the fixture `peers` says. A
table about failover, replication, forwarding or votes is not one of rules, and keeps its peers.

The row on three peers is the first that was selected, so every run has one, whatever its tier
leaves out. `MESH_TABLE_PEERS` sets the number for all rows.
"""

import os

import pytest

USUAL_PEERS = 3

table_of_rules = pytest.mark.usefixtures("_table_of_rules")


@pytest.fixture
def _table_of_rules():
    """Only marks a test, for `peers`."""


@pytest.fixture
def peers(request):
    """The number of peers for this case. A test that is no table of rules always gets three."""
    if "_table_of_rules" not in request.fixturenames:
        return USUAL_PEERS
    case = request.node
    rows = f"{case.nodeid.partition('[')[0]}["
    first = next((each for each in request.session.items if each.nodeid.startswith(rows)), case)
    count = int(os.environ.get("MESH_TABLE_PEERS") or (USUAL_PEERS if case is first else 1))
    case.add_report_section("setup", "peers", f"Repeat this row with MESH_TABLE_PEERS={count}.")
    return count
