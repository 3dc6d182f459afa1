"""A leader with workers, and checkpoints of its journal."""

import msgspec

from protocols.machine import MILLISECOND_NS
from protocols.tasks.parameters import TaskParameters
from tests.support.tasks.mesh import Mesh, skill


def mesh(*names: str, slots: int = 2, **parameters: int) -> Mesh:
    made = Mesh(*(names or ("a", "b")), parameters=TaskParameters(**parameters))
    for name in made.peers:
        if name == "a":
            made.start("a")
        else:
            made.start(name, (skill(), slots))
    made.run(10 * MILLISECOND_NS)
    return made


def compact(made: Mesh, name: str) -> None:
    """A checkpoint: the snapshot replaces all records."""
    made[name].records = [msgspec.msgpack.encode(r) for r in made[name].tasks.snapshot()]
