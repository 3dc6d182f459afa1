"""The import paths that a release offers outside its public packages. Do not edit them here."""

from importlib import import_module
from importlib.util import find_spec

import pytest

IMPORTED = {
    # The manuals and the entry point name these.
    "mesh.cli": "main",
    "mesh.core.settings": "CoreSettings",
    "mesh.cron": "next_after",
    "mesh.limits": "VALUE_LIMIT",
    "mesh.local.grants": "Grant",
    "mesh.serving": "serve",
    "mesh.topic_format": "BoardChange EVENT_BYTES TopicEvent",
    "mesh.where": "matches parse",
    "simulations.outcome": "execute",
    "simulations.plan": "draw save",
    "simulations.reexecute": "reexecute",
    "simulations.scenario": "Rates Scenario",
    "simulations.schedule": "Crash Cut",
    # A peer's `boot.py` imports these from an agent's environment, which may have a newer release.
    "mesh.agent.worker": "main",
    "mesh.local.messages": "PROTOCOL",
}
STARTED = (
    "mesh.agent.boot",
    "mesh.cli.__main__",
    "mesh.models.server",
    "mesh.runtime.process.foreground",
    "mesh.runtime.process.prefork",
    "mesh.telemetry.exporter",
    "simulations.mutants.__main__",
)
"""People run these by name, and so do processes that were started before an upgrade."""


@pytest.mark.parametrize("module", IMPORTED)
def test_a_name_is_where_a_release_has_offered_it(module):
    assert set(IMPORTED[module].split()) <= set(dir(import_module(module)))


@pytest.mark.parametrize("module", STARTED)
def test_a_program_is_where_a_release_starts_it(module):
    assert 'if __name__ == "__main__":' in find_spec(module).loader.get_source(module)
