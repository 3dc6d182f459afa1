"""Shows what handlers print and log, and how their attempts end. Secrets stay masked."""

import codecs
import faulthandler
import io
import logging
import os
import sys
from contextlib import suppress
from typing import Any

from mesh.agent.dev.channel import Channel
from mesh.agent.process import lifetime
from mesh.local.ipc.value_encoding import decode_value
from mesh.local.messages import JobEnd, Log, Run, Stop
from mesh.local.workers.dev_channel import Held, Reported

ENDS = {"ok": "done", "away": "suspended", "anew": "continues as new", "compensated": "undone"}


class _Output(io.RawIOBase):
    """A standard stream that writes both to the terminal and to the worker's log."""

    def __init__(self, channel: Channel, descriptor: int) -> None:
        self.name = descriptor
        self._channel = channel
        self._log = os.dup(descriptor)
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.name

    def write(self, data: Any) -> int:
        if self._channel.is_inherited:
            return os.write(self.name, data)
        if not self._channel.is_replaying():
            self._channel.show(self._decoder.decode(bytes(data)))
            with suppress(OSError):
                os.write(self._log, data)
        return len(data)


def redirect_output(channel: Channel, pipe: str) -> None:
    """Send all output of this process and its children to the command."""
    sys.stdout, sys.stderr = (
        io.TextIOWrapper(_Output(channel, number), "utf-8", write_through=True) for number in (1, 2)
    )
    lifetime.clean_output()
    with open(pipe, "wb") as raw:
        for number in (1, 2):
            os.dup2(raw.fileno(), number)
    faulthandler.enable(2, all_threads=False)
    # A handler on the root logger would make the user's own `basicConfig` do nothing.
    logging.getLogger().setLevel(logging.INFO)
    if logging.lastResort is not None:
        logging.lastResort.setLevel(logging.NOTSET)
        logging.lastResort.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))


def observe(channel: Channel, message: object) -> None:
    """Take note of something that passes between the worker and its peer."""
    match message:
        case Run():
            for job in message.jobs:
                channel.jobs[job.job] = job
                if job.job >= 0:  # A quote is no attempt.
                    channel.send(Held(job.job, channel.task(job.job)))
        case Stop():  # A blocked handler will not say so itself.
            for number in message.jobs:
                if number >= 0 and (task := channel.task(number)).id:
                    channel.send(Reported(task, f"told to stop: {message.reason}"))
        case Log(is_span=False):
            fields = decode_value(message.fields) or {}
            words = [message.text, *(f"{name}={value!r}" for name, value in fields.items())]
            channel.show(f"{message.level.upper()} {' '.join(words)}\n", message.job)
        case JobEnd():
            task = channel.task(message.job)
            channel.jobs.pop(message.job, None)
            channel.send(Held(message.job, None))
            if message.status in ENDS:
                if message.job >= 0:
                    channel.send(Reported(task, ENDS[message.status]))
            elif message.status != "returned":
                first, _, details = message.error_message.partition("\n")
                summary = f"attempt failed: {message.error_kind}: {first}"
                channel.send(Reported(task, summary, details))
