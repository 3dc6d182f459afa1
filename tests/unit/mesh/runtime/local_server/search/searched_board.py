"""A blackboard with its search service, and what can happen to both."""

import shutil

from mesh.local.requests.embedding import packed
from mesh.runtime.local_server.search.service import InlineSearch
from protocols.blackboard.commands import Edit
from protocols.identity import text_id
from protocols.wire import encode
from tests.support.protocols.boards import Boards


def put(key, value=None, vector=b"", **more):
    return Edit(key, "put", encode(value), embedding=packed(vector), **more)


class SearchedBoard:
    def __init__(self, folder):
        self.folder = folder
        self.boards = Boards(1)
        self.peer = self.boards.peers[0]
        self.start()

    def start(self, kind=InlineSearch):
        self.service = kind(self.peer.board, self.folder, lambda: self.boards.now, text_id)

    def kill(self):
        """Leaves the files as they are now, without what closing them would write."""
        copy = self.folder.with_name("killed")
        self.folder.mkdir(exist_ok=True)
        shutil.copytree(self.folder, copy)
        self.service.close()
        shutil.rmtree(self.folder)
        copy.rename(self.folder)

    def write(self, *edits):
        self.boards.write(self.peer, *edits)

    def search(self, **arguments):
        try:
            self.service.search(arguments).send(None)
        except StopIteration as stop:
            return stop.value
        raise AssertionError("an inline search does not wait")

    def keys(self, **arguments):
        return [each["key"] for each in self.search(**arguments)]
