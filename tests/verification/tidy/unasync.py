"""Writes the modules for synchronous code from those for coroutines: `make unasync`.

A call is written once, as a coroutine, in `async_….py`. Without `async` and `await` it is the
call of a thread that waits, in the module of the same name without `async_`, in the package's
`generated` folder.
"""

import re
import subprocess
import sys
from pathlib import Path

from tests.support.paths import ROOT

SOURCES = (
    "mesh/client/async_batches.py",
    "mesh/client/async_calls.py",
    "mesh/client/async_moves.py",
    "mesh/client/async_trace_facts.py",
    "mesh/client/async_waiting.py",
    *sorted(str(it.relative_to(ROOT)) for it in ROOT.glob("mesh/client/calls/async_*.py")),
    "mesh/local/api/async_blobs.py",
    "mesh/local/api/async_board.py",
    "mesh/local/api/async_chain.py",
    "mesh/local/api/async_exports.py",
    "mesh/local/api/async_strong.py",
    "mesh/local/api/async_tokens.py",
)
RULES = [
    (re.compile(pattern), by)
    for pattern, by in (
        (r"(?m)^.*# async only\n", ""),
        (r"\basync (?=def|for|with)", ""),
        (r"\bawait ", ""),
        (r"\bAwaitable\[(\w+)\]", r"\1"),
        (r"\bAsyncGenerator\[(\w+), None\]", r"Iterator[\1]"),
        (r"\bAsync(?=[A-Z])", ""),
        (r"\basync_(?=\w)", ""),
        (r"\bwhile_awaiting\b", "while_waiting"),
        (r"\bcoroutines\b", "synchronous code"),
    )
]
FIXED = "F401,I,RUF100,UP028"
"""What ruff puts right afterwards: imports, remarks of no more use, and `yield from`."""


def target_of(source: str) -> Path:
    """Where the module for synchronous code is."""
    path = Path(source)
    return ROOT.joinpath(*path.parts[:2], "generated", path.name.removeprefix("async_"))


def _module_of(file: Path) -> str:
    return ".".join(file.relative_to(ROOT).with_suffix("").parts)


def unasynced(source: str) -> str:
    """The module for synchronous code."""
    text = (ROOT / source).read_text(encoding="utf-8")
    for each in SOURCES:
        text = text.replace(_module_of(ROOT / each), _module_of(target_of(each)))
    for pattern, by in RULES:
        text = pattern.sub(by, text)
    text = f"# Made of {source} by `make unasync`: change that one.\n{text}"
    name = str(target_of(source))
    fix = ("check", "--quiet", "--fix", "--unsafe-fixes", "--exit-zero", "--select", FIXED)
    for words in (fix, ("format", "--quiet")):
        command = [sys.executable, "-m", "ruff", *words, "--stdin-filename", name, "-"]
        done = subprocess.run(command, input=text, capture_output=True, text=True, check=True)
        text = done.stdout
    return text


if __name__ == "__main__":
    for each in SOURCES:
        target_of(each).write_text(unasynced(each), encoding="utf-8")
