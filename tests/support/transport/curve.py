"""CURVE keys as libzmq makes them; a mesh's own are derived in `mesh.storage.keys`."""

import zmq
from zmq.utils import z85

from mesh.runtime.transport.sockets import CurveKeys


def new_curve_keys():
    public, secret = zmq.curve_keypair()
    return CurveKeys(z85.decode(public), z85.decode(secret))


def curve_keys_from_secret(secret):
    return CurveKeys(z85.decode(zmq.curve_public(z85.encode(secret))), secret)
