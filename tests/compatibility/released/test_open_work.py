"""Bills, claims, kept states, queues, patches, joins, batches and votes outlast a new version."""

import pytest

from mesh import Client
from tests.compatibility.released.journeys import journeys, travel
from tests.compatibility.released.orders import ORDERS, Orders
from tests.compatibility.released.workshop import WORKSHOP, Workshop
from tests.support.releases.release import SEVENTH, SIXTH, at_hand, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.mark.parametrize("trip", journeys(SIXTH, SEVENTH))
def test_the_work_on_orders_goes_on_as_if_nothing_had_changed(trip):
    with mesh_folder() as folder:
        # A polite stop would end the attempt that holds the vote open.
        orders = travel(*trip, folder, [ORDERS], Orders, "kill -9")
        with Client(address=socket_of(folder, "peer-1")) as client:
            orders.finish(client)


@pytest.mark.parametrize(
    "trip", [*journeys(SEVENTH), pytest.param((SEVENTH, "encrypted"), id="73ea6d8a-encrypted")]
)
def test_the_workshop_goes_on_as_if_nothing_had_changed(trip):
    release, journey = trip
    with mesh_folder() as folder:
        # A polite stop would end the attempt that holds the vote open.
        workshop = travel(release, journey, folder, [WORKSHOP], Workshop, "kill -9")
        with Client(address=socket_of(folder, "peer-1")) as client:
            workshop.finish(client, release.at(folder) if journey == "back" else at_hand(folder))
