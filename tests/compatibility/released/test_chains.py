"""Open chains, votes and reservations, scores and search spaces outlast a change of version."""

from types import SimpleNamespace

import pytest

from mesh import Client
from tests.compatibility.released.journeys import journeys, travel
from tests.compatibility.released.json_keys import missing, shapes
from tests.compatibility.released.studies import STUDIES, Studies
from tests.support.releases.release import FIFTH, at_hand, mesh_folder, socket_of

pytestmark = pytest.mark.processes
LOOKING = ("chain show {open}", "chain trace {done}", "board status", "budget acme", "agents")


@pytest.fixture(scope="module", params=journeys(FIFTH))
def left(request):
    def begin(version):
        studies = Studies(version)
        commands = [each.format(**studies.chains) for each in LOOKING]
        return SimpleNamespace(studies=studies, keys=shapes(version, commands))

    release, journey = request.param
    with mesh_folder() as folder:
        # A polite stop would end the attempts that hold the vote and the reservation open.
        left = travel(release, journey, folder, [STUDIES], begin, "kill -9")
        if journey == "back":
            left.older, left.newer = shapes(release.at(folder), left.keys), left.keys
        else:
            left.older, left.newer = left.keys, shapes(at_hand(folder), left.keys)
        with Client(address=socket_of(folder, "peer-1")) as left.client:
            yield left


def test_commands_print_the_keys_that_scripts_read(left):
    assert list(missing(left.older, left.newer)) == []


@pytest.mark.parametrize("check", Studies.CHECKS)
def test_the_work_goes_on_as_if_nothing_had_changed(left, check):
    check(left.studies, left.client)
