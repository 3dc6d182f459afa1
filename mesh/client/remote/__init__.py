"""Connections to a mesh through its gateways. Only a client that is given a URL imports this."""

from importlib.util import find_spec

if find_spec("websockets") is None:
    raise ModuleNotFoundError(
        "connecting to a URL needs the extra `remote`: pip install 'stigmesh[remote]'",
        name="websockets",
    )
