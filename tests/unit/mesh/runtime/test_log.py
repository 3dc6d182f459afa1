"""A peer's log costs it no library for terminals."""

import subprocess
import sys


def test_a_peer_imports_no_rich_and_its_inline_handlers_still_may() -> None:
    code = (
        "import sys, mesh.runtime.process.foreground\n"
        "print({'rich', 'pygments'} & sys.modules.keys())\n"
        "import rich.console"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert ran.stdout == "set()\n"
