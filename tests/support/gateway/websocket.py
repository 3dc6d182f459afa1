"""Opens a gateway's tunnel without the mesh's client."""

from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect as open_websocket

from mesh.local.ipc.tunnel import PATH, SUBPROTOCOL


def bare(gateway, token, subprotocol=SUBPROTOCOL):
    return open_websocket(
        gateway.url.replace("http", "ws") + PATH,
        additional_headers={"Authorization": f"Bearer {token}"} if token else {},
        subprotocols=[subprotocol],
        proxy=None,
    )


def status_of(*arguments):
    try:
        with bare(*arguments):
            return 101
    except InvalidStatus as error:
        return error.response.status_code
