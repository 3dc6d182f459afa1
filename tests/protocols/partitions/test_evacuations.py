"""When an evacuation is reported, and when it ends."""

from protocols.partitions.commands import Evacuate
from protocols.partitions.events import Evacuated
from protocols.partitions.messages import EvacuationDone, EvacuationWanted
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


def test_an_old_confirmation_does_not_count_because_its_leader_may_have_forgotten():
    cluster = Cluster("abcd", partitions=2)
    cluster.drops = lambda sender, receiver, message: isinstance(message, EvacuationWanted)
    cluster.submit("a", Evacuate(id_of("d")))

    def confirm(partition):
        *_, wanted = (each for _, _, each in cluster.sent if isinstance(each, EvacuationWanted))
        cluster.receive("a", "b", EvacuationDone(id_of("d"), wanted.request, (partition,)))

    cluster.run(1)
    confirm(0)
    cluster.run(10)
    confirm(1)
    assert cluster["a"].saw(Evacuated) == []
    confirm(0)
    assert cluster["a"].saw(Evacuated) == [Evacuated(id_of("d"))]
