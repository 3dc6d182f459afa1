"""A core and a scripted member, each with its own version of the software."""

from mesh.core.commands import Announce, ShowSoftware
from mesh.core.framing import FrameWriter
from mesh.core.outward import Notify, Transmit
from protocols.gossip.messages import MemberRecord
from protocols.reloads import ReloadReceived, ReloadRequest, SendReload
from protocols.versions import NEWEST_VERSION, Software
from protocols.wire import encode, seal
from tests.support.core.lone_core import LoneCore

NEXT = NEWEST_VERSION + 1
OLD, NEW, FINAL = Software(), Software(newest=NEXT), Software(newest=NEXT, active=NEXT)


class Pair:
    """A core, and a member whose messages the test writes."""

    def __init__(self, mine, theirs):
        self.me, self.other, self.incarnation = LoneCore(1), LoneCore(2), 0
        self.frames = FrameWriter(1)
        self.submit(Announce("me", "tcp://127.0.0.1:1"))
        self.submit(ShowSoftware(mine))
        self.show(theirs)

    def outward(self):
        for record in self.me.core.take_records():
            self.me.core.recorded(record.number)
        return self.me.core.take_outward()

    def submit(self, command):
        self.me.core.submit(command, self.me.now)
        return self.outward()

    def hear(self, message):
        for frame in self.frames.frames([encode(message)]):
            self.me.core.receive(self.other.peer, frame, self.me.now)
        return self.outward()

    def show(self, software):
        self.incarnation += 1
        record = MemberRecord(
            self.other.peer, self.incarnation, False, "other", "tcp://127.0.0.1:2", 1, (),
            self.other.credential, software=software,
        )  # fmt: skip
        return self.hear(seal(self.other.keyring, record))

    def send(self, number, to=None):
        return sent(self.submit(SendReload(to or self.other.peer, ReloadRequest(number, 1))))

    def is_heard(self):
        events = [out.event for out in self.hear(ReloadRequest(0, 1)) if isinstance(out, Notify)]
        return any(isinstance(event, ReloadReceived) for event in events)


def sent(outward, tag=b"reloads.request"):
    return [it for out in outward if isinstance(out, Transmit) for it in out.messages if tag in it]
