"""The limits of one gateway, which docs/reference/limits.md lists for users."""

from mesh.definitions.limits import VALUE_LIMIT

MIB = 1024 * 1024

CONNECTIONS_LIMIT = 8192
HEAD_BYTES_LIMIT = 32 * 1024
"""Bytes in the URL and the headers of one request."""
HEADERS_LIMIT = 100
PIPELINE_LIMIT = 16
"""Requests that wait behind another one on the same connection."""
JSON_BYTES_LIMIT = VALUE_LIMIT
KEY_LIMIT = 128
"""Characters in an ``Idempotency-Key``."""

REQUESTS_LIMIT, TOKEN_REQUESTS_LIMIT = 4096, 1024
"""Open requests, including streams: of all callers, and of one token."""
TOKEN_READS_PER_S = 1000
"""The rate of GET requests. A token's own rate counts only writes."""
STREAMS_LIMIT, TOKEN_STREAMS_LIMIT = 2048, 256
BODIES_BYTES_LIMIT, TOKEN_BODIES_BYTES_LIMIT = 512 * MIB, 128 * MIB
"""Bytes in the bodies of open requests."""
UNREAD_BYTES_LIMIT = 256 * MIB
"""Bytes that wait for slow readers. Beyond it, the reader that has waited longest is cut off."""

ARRIVAL_S = 10.0
"""How long a request's headers may take to arrive, and how far its body may fall behind."""
BODY_BYTES_PER_S = 8 * 1024
STALL_S = 30.0
"""How long a reader may read nothing while a response is waiting for it."""
KEEP_ALIVE_S = 75
"""Proxies keep idle connections for 60 s, and they should be the ones to close them."""
PATIENCE_S = 10.0
"""How long a submission or an event waits for a partition that has no leader."""
ANSWER_S = 45.0
"""How long the mesh may take over a request, apart from waiting for a task."""
WAIT_S, WAIT_LIMIT_S = 55, 3600
"""How long a call waits for its task. The default is below the usual timeout of a proxy."""
WATCH_S = 30
"""How long a request may wait for a change of the blackboard."""
PING_S = 15
DRAIN_S = 10
"""How long calls keep waiting for their tasks once the gateway has been told to stop."""
SHUTDOWN_S = 20
RETRY_S = 1.0
