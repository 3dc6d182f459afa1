"""The variables that `mesh up` adds to the environment of the peers that it starts.

`.env` is never read unasked, because a deployment may have one beside it that is meant for
something else. The values reach the peers through a pipe, and are not stored.

The variables go to the peers and not just the workers, since inline skills run there.
"""

import os
from pathlib import Path
from typing import TYPE_CHECKING

from mesh.cli.inputs.env_file import read_env
from mesh.cli.terminal.output import USAGE, fail, say

if TYPE_CHECKING:
    from mesh.storage.folder import MeshFolder


def saved_path(env_file: Path | None) -> str | None:
    """Return the setting for --env-file: None keeps the saved one, and "" forgets it."""
    if env_file is None:
        return None
    return "" if str(env_file) == "." else os.path.abspath(env_file)


def variables_for(folder: "MeshFolder", env_file: Path | None, *, may_join: bool) -> dict[str, str]:
    """Return the variables of the given or saved file, or those that join a running `mesh dev`.

    Raises:
        ConfigurationError: The file cannot be read.
    """
    from mesh.local.workers.dev_channel import VARIABLE
    from mesh.runtime.process.development_folder import is_development, running_session

    peers = folder.peers() if folder.exists() else []
    _, setup = running_session(folder) or ("", "")
    if setup and may_join:
        if saved_path(env_file):
            fail("--env-file: these peers join `mesh dev`, so give the file to that command", USAGE)
        return {VARIABLE: setup}
    if (file := saved_path(env_file)) is None:
        file = next((entry.env_file for entry in peers if entry.env_file), "")
        if not file and peers and is_development(folder) and os.path.isfile(".env"):
            say("unlike `mesh dev`, this reads .env only if you add --env-file .env")
    if file and not os.path.isfile(file):
        remedy = "" if env_file else ", which was given earlier: name another, or '' for none"
        fail(f"--env-file: there is no file {file}{remedy}", USAGE)
    return read_env(Path(file), say) if file else {}
