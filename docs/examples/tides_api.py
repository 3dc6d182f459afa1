"""A FastAPI application that shares one mesh client, and turns its errors into HTTP statuses.

mesh up -n 3 --agents docs/examples/tides.py --detach
uvicorn --app-dir docs/examples tides_api:app
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from tides import Tide, tide

from mesh import AsyncClient, NoPeer, Refused, TaskFailed


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Opens the client when the application starts. The client handles failovers by itself."""
    async with AsyncClient() as client:
        app.state.mesh = client
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/tides/{place}")
async def get_tide(place: str, request: Request) -> Tide:
    """Calls the skill and waits for its result, which has the function's return type."""
    mesh: AsyncClient = request.app.state.mesh
    return await mesh.options(deadline=10).call(tide, place=place)


@app.post("/tides", status_code=202)
async def order_tide(place: str, key: str, request: Request) -> dict[str, str]:
    """Submits a task without waiting. The caller's idempotency key makes a retry safe."""
    mesh: AsyncClient = request.app.state.mesh
    handle = await mesh.options(key=key).submit(tide, place=place)
    return {"task": handle.id}


@app.get("/tasks/{task}")
async def get_task(task: str, request: Request) -> dict[str, object]:
    """Returns the state of a task, whichever process submitted it."""
    mesh: AsyncClient = request.app.state.mesh
    known = await mesh.task(task)
    return {"state": known["state"], "result": known["result"], "error": known["error"]}


@app.exception_handler(TaskFailed)
async def failed(request: Request, error: TaskFailed) -> JSONResponse:
    """Reports an expired task as 504, and any other failure as 502."""
    status = 504 if error.state == "expired" else 502
    return JSONResponse({"task": error.task, "kind": error.kind}, status)


@app.exception_handler(Refused)
async def refused(request: Request, error: Refused) -> JSONResponse:
    """Reports invalid inputs, an unknown task, or a mesh that is busy or unavailable."""
    is_passing = error.kind in ("Busy", "Unavailable", "OutcomeUnknown")
    status = 404 if error.kind == "UnknownTask" else 503 if is_passing else 422
    return JSONResponse({"kind": error.kind, "message": error.message}, status)


@app.exception_handler(NoPeer)
async def nobody(request: Request, error: NoPeer) -> JSONResponse:
    """Tells the caller to retry later, because no peer answers."""
    return JSONResponse({"kind": "NoPeer"}, 503, {"Retry-After": "5"})
