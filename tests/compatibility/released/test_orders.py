"""Bills, claims, kept states and votes under a budget outlast a change of version."""

import pytest

from mesh import Client
from tests.compatibility.released.journeys import journeys, travel
from tests.compatibility.released.orders import ORDERS, Orders
from tests.support.releases.release import SEVENTH, SIXTH, mesh_folder, socket_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.mark.parametrize("trip", journeys(SIXTH, SEVENTH))
def test_the_work_goes_on_as_if_nothing_had_changed(trip):
    with mesh_folder() as folder:
        # A polite stop would end the attempt that holds the vote open.
        orders = travel(*trip, folder, [ORDERS], Orders, "kill -9")
        with Client(address=socket_of(folder, "peer-1")) as client:
            orders.finish(client)
