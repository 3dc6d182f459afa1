"""Divides the test modules into two tiers. `make test` runs the first, and `.ci/run` runs both.

The first tier has to stay under five minutes on two cores, including lint. It covers every
package, and runs tasks, workflows, the blackboard, a vote and a failover on real peers. Neither
tier includes tests that are marked ``slow``. Modules are named without ``test_`` and ``.py``.
An entry covers the subfolders that have no entry of their own.
"""

from pathlib import Path

TESTS = Path(__file__).resolve().parent

FIRST_TIER_EXCEPT = {
    "agent": "inbox replays",
    "backup": "",
    "cli": "long_lists output submit_file why_of_workflows",
    "client": "async_lifetimes forks large_maps",
    "conformance": "",
    "core": "restoring",
    "local": "other_languages replacing",
    "protocols": "",
    "protocols/auction": "",
    "protocols/blackboard": "edits ops",
    "protocols/blobs": "",
    "protocols/foundation": "",
    "protocols/gossip": "",
    "protocols/invitations": "",
    "protocols/partitions": "slow_links_and_disks",
    "protocols/raft": "",
    "protocols/voting": "bursts catch_up lots",
    "storage": "journal_failures journal_properties store_contract",
    "telemetry": "",
    "tidy": "",
}
"""These folders are in the first tier, apart from the modules that are named."""

FIRST_TIER_ONLY = {
    "access": "real_peer",
    "archive": "queries",
    "bounds": "budgets later",
    "demo": "analysers merging run",
    "deploy": "bootstrap",
    "docs": "reference",
    "gateway": "routes",
    "integrations": "mcp_over_http",
    "integrations/frameworks": "langgraph openai_agents pydantic_ai",
    "migration": "upgrade",
    "models": "model",
    "processes": "board command_line decisions partition_failover workflows",
    "protocols/tasks": (
        "attempts commits dead_letters deadlines exclusive failover fast_path keepers keys "
        "local_store lookups paging questions runs scheduler submission topics transcript worker"
    ),
    "runtime": "blobs board driver handshake links partitions sql task_service transport",
    "simulation": "checkers plans",
    "testing": "actors handlers suspension topics undo_steps",
    "tokens": "registry",
    "upgrades": "barrier version_file",
    "web": "fields finding guard timeline",
}
"""Of these folders, only the modules that are named are in the first tier."""


def tier_of(module):
    """Return the tier of a test module, given its absolute path."""
    name = module.stem.removeprefix("test_")
    for folder in map(Path.as_posix, module.relative_to(TESTS).parents):
        if folder in FIRST_TIER_EXCEPT:
            return 2 if name in FIRST_TIER_EXCEPT[folder].split() else 1
        if folder in FIRST_TIER_ONLY:
            return 1 if name in FIRST_TIER_ONLY[folder].split() else 2
    return 2
