"""A simulated mesh whose token services and leaders a test can reach directly."""

from mesh.testing import LocalMesh
from protocols.tokens.requests import Standings
from protocols.tokens.rows import partition_of_token
from simulations.world.replica_disks import image_of, replicas_in


class Holder:
    """One use of a token, and the times and refusals with which it has ended."""

    def __init__(self, mesh, made, at):
        self.ends = []
        opening = mesh.service(at).open(made.token, lambda why: self.ends.append((mesh.now, why)))
        self.use = mesh.wait(at, opening)

    @property
    def kinds(self):
        return [why.kind for _, why in self.ends]


class TokenMesh(LocalMesh):
    """A `LocalMesh` that shows its insides."""

    @property
    def world(self):
        return self._world

    def peer(self, name):
        return self._named(name)

    def service(self, at):
        return self.peer(at).workers.server.questions.tokens

    def wait(self, at, work):
        ended = []
        self.peer(at).workers.server.questions.run(work, ended.append)
        while not ended:
            self.run(0.005)
        if ended[0].error is not None:
            raise ended[0].error
        return ended[0].value

    def hold(self, made, at="peer-1"):
        return Holder(self, made, at)

    def partition_of(self, made):
        return partition_of_token(made.grant.id, self.peer("peer-1").core.partitions.count)

    def ask_leader(self, made, request, at="peer-1"):
        leaders = self.service(at).host.leaders
        asking = leaders.ask(self.partition_of(made), request, Standings, is_write=True)
        return self.wait(at, asking).tokens[made.grant.id]

    def leader_first(self, made):
        """Return the names of all peers, starting with the leader of a token's partition."""
        leader = self.peer("peer-1").core.partitions.route(self.partition_of(made)).leader
        return sorted(self.peers, key=lambda name: self.peer(name).peer != leader)

    def token_rows(self):
        replicas = [each for peer in self._world.peers for each in replicas_in(image_of(peer))]
        return {key for each in replicas for key in each.rows if key.startswith(b"Y/")}
