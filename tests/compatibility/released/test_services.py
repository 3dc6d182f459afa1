"""The actors, topics, tokens, runs and backups of a release outlast a change of version."""

from types import SimpleNamespace

import pytest

from mesh import Client
from tests.compatibility.released.bank import BANK, BANK_COMMANDS, Bank
from tests.compatibility.released.flows import AGENT, EXPECTED, Runs
from tests.compatibility.released.journeys import journeys, travel
from tests.compatibility.released.json_keys import missing, shapes
from tests.support.releases.release import ROLLING, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture(scope="module", params=journeys(*ROLLING))
def left(request):
    def begin(version):
        bank = Bank(version)
        runs = Runs(version, socket_of(folder, "peer-1"), folder / "logs", EXPECTED)
        return SimpleNamespace(bank=bank, runs=runs, before=shapes(version, BANK_COMMANDS))

    with mesh_folder() as folder:
        left = travel(*request.param, folder, [BANK, AGENT], begin)
        left.journey, left.address = request.param[1], socket_of(folder, "peer-1")
        left.after = shapes(at_hand(folder), BANK_COMMANDS)
        with Client(address=left.address) as left.client:
            yield left


def test_commands_print_the_keys_that_scripts_read(left):
    older, newer = (
        (left.after, left.before) if left.journey == "back" else (left.before, left.after)
    )
    if left.journey == "restored":
        del older["token ls"], older["partitions"]["names"]  # The new mesh has other ones.
    assert list(missing(older, newer)) == []


def test_strict_runs_finish_or_are_undone(left):
    left.bank.finish_runs(left.client)


def test_an_actor_gets_its_queued_calls_and_events_once_and_in_order(left):
    left.bank.finish_actor_and_topic(left.client)


def test_tokens_allow_what_they_did_except_after_a_restore(left):
    if left.journey == "restored":
        left.bank.check_refused(left.address, "ada")
    else:
        left.bank.check_tokens(left.address)


@pytest.mark.parametrize("name", EXPECTED)
def test_a_suspended_run_finishes_without_repeating_a_step(left, name):
    left.runs.resume(left.client, name)
    left.runs.check(left.client, name)
