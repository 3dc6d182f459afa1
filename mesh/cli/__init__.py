"""The command line: one module for each group of commands, and the reporting of errors.

A command exits with one of these statuses:

- 0: success.
- 1: the task, vote or check failed or was refused, or the requested item does not exist. It is also
  the status of `OutcomeUnknown`, after which the request may have taken effect, except that `mesh
  board strong` then has status 4.
- 2: a usage error: the arguments, the files or the folder are not valid.
- 3: no peer can be reached.
- 4: timed out; or refused as `Busy`, or as `Unavailable` because a partition has no leader. Trying
  again later can succeed.

If a command is waiting, Ctrl-C ends it with status 130, and SIGTERM with status 143. The work
continues, and the command prints which work that is and how to stop it.
"""

import atexit
import errno
import functools
import gc
import io
import sys

FIRST_COLLECTION = 100_000
"""After so many objects garbage is first looked for; a short verb makes fewer."""


def main() -> None:
    """Runs the verb on the command line."""
    _spare_collections()

    import typer

    from mesh.cli.commands import command_line
    from mesh.cli.terminal.output import (
        FAILED,
        NO_PEER,
        TIMED_OUT,
        USAGE,
        discard_output,
        fail,
        fail_refused,
    )

    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            # Under a locale without them, other letters would end the verb with a traceback.
            stream.reconfigure(encoding="utf-8", errors="backslashreplace")
    try:
        status = command_line()(standalone_mode=False)
        if sys.stdout is not None:
            sys.stdout.flush()
    except typer.Abort:
        raise SystemExit(FAILED) from None
    except typer.Exit as end:
        raise SystemExit(end.exit_code) from None
    except KeyboardInterrupt:
        raise SystemExit(130) from None
    except BrokenPipeError:
        # The reader of our output is gone (`mesh map … | head`): nothing is left to say.
        discard_output()
        sys.stderr.close()
        raise SystemExit(FAILED) from None
    except Exception as error:
        from mesh.cli.inputs.arguments import mistaken_texts
        from mesh.local.errors import MeshError as LocalError
        from mesh.local.errors import NoPeer, Refused
        from protocols.errors import ConfigurationError, MeshError

        match error:
            case NoPeer():
                fail(str(error), NO_PEER)
            case Refused():
                _show_refusal(error)
                status = TIMED_OUT if error.kind == "Busy" else FAILED
                fail_refused(error.kind, str(error) + mistaken_texts(str(error), sys.argv), status)
            case ConfigurationError():
                fail(str(error), USAGE)
            case TimeoutError():
                fail(f"timed out: {error}", TIMED_OUT)
            case LocalError() | MeshError():
                fail(str(error), FAILED)
            case OSError(errno=errno.ENOSPC | errno.EDQUOT):
                discard_output()
                fail(f"cannot write {error.filename or 'the data'}: {error.strerror}", FAILED)
        usage = getattr(error, "exit_code", None)
        show = getattr(error, "show", None)
        if usage is not None and show is not None:
            show()
            raise SystemExit(usage) from None
        raise
    raise SystemExit(status or 0)


@functools.cache
def _spare_collections() -> None:
    """Keeps the collector from searching modules for garbage; once in a process.

    It would do so while they are imported, and again when the interpreter ends: much of a short
    verb's time. Only the first collection is put off, so a verb that stays collects as ever.
    """
    usual = gc.get_threshold()

    def as_usual(*_: object) -> None:
        if gc.get_threshold()[0] == FIRST_COLLECTION:
            gc.set_threshold(*usual)

    gc.set_threshold(FIRST_COLLECTION)
    gc.callbacks.append(as_usual)
    atexit.register(gc.freeze)


def _show_refusal(error: object) -> None:
    """With ``--json`` a refused task is an object too, with the same keys as any other."""
    from mesh.cli.terminal.output import print_json

    if "--json" not in sys.argv:
        return
    told = {"kind": getattr(error, "kind", ""), "message": getattr(error, "message", "")}
    print_json(
        {
            "task": None,
            "state": "refused",
            "result": None,
            "error": told,
            "attempts": 0,
            "incomplete": False,
            "producer": None,
        }
    )
