"""The process that serves a local model: llama.cpp's server on loopback, behind a key.

`hosting` starts it, and describes its locks. It downloads and converts, too, so that
neither counts against a worker's memory or ends with the worker.
"""

import os
import secrets
import socket
import sys
import time
from pathlib import Path

from msgspec.structs import replace

from mesh.models.errors import NoModel
from mesh.models.hosting import ServerFolder, State, try_lock
from mesh.models.weights import gguf_of

IDLE_S = 300
CONTEXT_TOKENS = 8192
THREADS_MOST = 16
PROMPT_CACHE_MIB = 256
LOG_LIMIT = 1024 * 1024
LOOK_S = 0.5
LOOPBACK = "127.0.0.1"
_ERRORS_ONLY = 1


def serve(source: str, folder: ServerFolder) -> None:
    """Serves a model until nobody has used it for a while, and ends the process."""
    import xllamacpp

    state = replace(folder.read(), pid=os.getpid())

    def tell(doing: str) -> None:
        folder.write(replace(state, doing=doing))

    idle_s = _setting("MESH_MODEL_IDLE", IDLE_S)
    params = xllamacpp.CommonParams()
    params.n_ctx = _setting("MESH_MODEL_CONTEXT", CONTEXT_TOKENS)
    threads = _setting("MESH_MODEL_THREADS", _threads())
    params.cpuparams.n_threads = params.cpuparams_batch.n_threads = threads
    params.model.path = str(gguf_of(source, folder.path / "model.gguf", tell))
    os.chdir("/")
    if not (state.key and _is_free(state.port)):
        state = replace(state, port=0, key=secrets.token_urlsafe(32))
    params.hostnames, params.port, params.api_keys = [LOOPBACK], state.port, [state.key]
    params.ui = params.endpoint_slots = False
    params.cache_ram_mib = PROMPT_CACHE_MIB
    params.verbosity = _ERRORS_ONLY
    tell(f"loading {source}")
    server = xllamacpp.Server(params)
    try:
        port = int(server.listening_address.rpartition(":")[2])
        folder.write(replace(state, port=port, is_ready=True))
        _wait_until_idle(folder, idle_s)
    except OSError as error:
        print(error, file=sys.stderr, flush=True)
    finally:
        os._exit(0)  # there is nothing to save, and llama.cpp's threads are not waited for


def _wait_until_idle(folder: ServerFolder, idle_s: int) -> None:
    """Or until its folder is deleted: nobody could find it any more."""
    with folder.users.open("rb") as users:
        os.utime(folder.users)
        while os.path.samestat(used := os.fstat(users.fileno()), folder.users.stat()):
            if abs(time.time() - used.st_mtime) > idle_s and try_lock(users):
                folder.write(State())
                break
            if os.fstat(sys.stderr.fileno()).st_size > LOG_LIMIT:
                os.ftruncate(sys.stderr.fileno(), 0)
            time.sleep(LOOK_S)


def _threads() -> int:
    """Half of the processors, which mostly are two to a core; of two, both."""
    allowed = getattr(os, "sched_getaffinity", None)
    count = len(allowed(0)) if allowed else os.cpu_count() or 1
    return min(count, max(2, count // 2), THREADS_MOST)


def _setting(variable: str, default: int) -> int:
    text = os.environ.get(variable) or str(default)
    if not text.isdecimal() or not int(text):
        raise NoModel(f"{variable} is {text!r}: set it to a whole number above 0, or unset it")
    return int(text)


def _is_free(port: int) -> bool:
    try:
        socket.create_server((LOOPBACK, port)).close()
    except OSError:
        return False
    return True


def main() -> None:
    """Detaches from the process that started the server, and serves the model."""
    if os.fork():
        os._exit(0)
    folder = ServerFolder(Path(sys.argv[2]))
    try:
        serve(sys.argv[1], folder)
    except NoModel as error:
        folder.write(replace(folder.read(), error=str(error)))
        raise


if __name__ == "__main__":
    main()
