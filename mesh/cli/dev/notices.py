"""Shows in the terminal of `mesh dev` what goes wrong in its mesh."""

import asyncio
from contextlib import suppress
from pathlib import Path

from mesh.cli.dev.terminal import RED, Terminal
from mesh.local.notices.watch import Watch


async def show_notices(folder: Path, terminal: Terminal) -> None:
    """Show notices until this is cancelled, and then those that are still untold."""
    loop = asyncio.get_running_loop()

    def show(problem: str, remedy: str) -> None:
        terminal.say(f"warning: {problem}", RED)
        terminal.say(f"  try: {remedy}", 0)

    def tell(problem: str, remedy: str) -> None:
        with suppress(RuntimeError):  # A frozen peer has held up the watch until the loop closed.
            loop.call_soon_threadsafe(show, problem, remedy)

    watch = Watch(folder, tell)
    watch.start()
    try:
        await loop.create_future()
    finally:
        await asyncio.to_thread(watch.stop)
