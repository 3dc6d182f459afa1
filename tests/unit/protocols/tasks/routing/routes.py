"""What one peer knows of members and leaders, without the rest of the tasks machine."""

from mesh.core.schemas import compile_schema
from protocols.signals import PartitionRouted
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.resender import Resender
from protocols.tasks.skills.catalogue import Catalogue
from protocols.trust import Trust
from tests.support.protocols.members import up

ME, A, B, C, W, STRANGER = (bytes([40 * number]) * 32 for number in range(1, 7))


class Routes:
    """A, B and C are the voters of two partitions, which A and B lead. W is a further member."""

    def __init__(self):
        self.outbox = TaskOutbox()
        self.catalogue = Catalogue(
            ME, TaskParameters(), compile_schema, self.outbox, Trust(b"r" * 32)
        )
        self.leaders = Leaders(ME, 1, self.catalogue)
        self.resender = Resender(self.leaders, self.outbox)
        for peer, name in zip((A, B, C, W), "abcw", strict=True):
            self.up(peer, name)
        self.lead(A)
        self.lead(B, 1)

    def up(self, peer, name):
        self.catalogue.up(up(peer, name=name), 0)

    def lead(self, leader, partition=0):
        self.leaders.routed(PartitionRouted(partition, 2, leader, (A, B, C), ()), 0)
