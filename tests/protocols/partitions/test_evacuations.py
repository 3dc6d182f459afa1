"""When an evacuation is reported, and when it ends."""

from protocols.partitions.commands import Evacuate
from protocols.partitions.events import Evacuated
from tests.protocols.partitions.cluster import Cluster, id_of


def test_an_evacuated_peer_that_restarts_unnoticed_is_given_replicas_again():
    cluster = Cluster("abc")
    cluster.submit("a", Evacuate(id_of("c")))
    cluster.until(lambda: cluster["a"].saw(Evacuated))
    cluster.run(20)
    assert cluster["c"].machine.status() == []
    cluster.kill("c", reason=None)
    cluster.start("c")
    cluster.run(20)
    assert cluster.voters() == "abc"
