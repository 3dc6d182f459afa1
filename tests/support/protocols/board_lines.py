"""Blackboards that forward, on an overlay that is simple enough to reason about."""

from tests.support.protocols.boards import QUICK, Boards


class Line:
    """The tree is a line through the peers, and those two places apart are neighbours too."""

    forwards = is_sparse = True
    patience_ns = 0

    def __init__(self, peers, at):
        self._near = {distance: [] for distance in range(len(peers) + 2)}
        for it, peer in enumerate(peers):
            self._near[abs(it - at)].append(peer.peer)
        self.stranger = peers[(at + len(peers) // 2) % len(peers)].peer

    def neighbours(self):
        return tuple(sorted((*self._near[1], *self._near[2])))

    def branches(self):
        return tuple(self._near[1])


def in_a_line(count, parameters=QUICK):
    boards = Boards(count, parameters, has_stores=False)
    for at, peer in enumerate(boards.peers):
        peer.overlay = Line(boards.peers, at)
        peer.restart(boards.now)
    boards.meet(*boards.peers)
    return boards


def watch(boards, is_lost=lambda sender, receiver, message: False):
    """Return a list that gathers (sender, receiver, message) for all that is sent from now on."""
    sent = []

    def loses(*each):
        sent.append(each)
        return is_lost(*each)

    boards.loses = loses
    return sent
