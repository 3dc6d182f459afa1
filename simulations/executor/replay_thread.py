"""Replays a history in a thread of its own, outside virtual time and any running event loop."""

import threading
from concurrent.futures import Future
from functools import partial

import anyio

from mesh.agent import Skill
from mesh.agent.declaration.agent import Loop
from mesh.agent.replay.comparison import REPLAY_S, ReplayReport, replay_history
from mesh.agent.replay.port import saved_blobs, secret_or_stand_in
from mesh.local.run_history import RunHistory

GRACE_S = 5.0
"""How much longer than a replay may take its thread is waited for: it may never await anything."""


def replay_in_thread(skill: Skill, history: RunHistory, loop: Loop) -> ReplayReport:
    """Replays a history on a new event loop, whatever runs in the calling thread."""
    report: Future[ReplayReport] = Future()
    main = partial(replay_history, skill, history, saved_blobs(history.blobs), secret_or_stand_in)

    def run() -> None:
        try:
            report.set_result(anyio.run(main, backend=loop))
        except BaseException as error:  # noqa: BLE001  # It is raised again in the caller's thread.
            report.set_exception(error)

    thread = threading.Thread(target=run, name=f"replay-{history.task}", daemon=True)
    thread.start()
    thread.join(REPLAY_S + GRACE_S)
    if thread.is_alive():
        raise TimeoutError(f"{skill.name} blocks its event loop: move that work into a step")
    return report.result()
