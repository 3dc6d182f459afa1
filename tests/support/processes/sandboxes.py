"""The mark of the tests that need bubblewrap, and hosts on which that works only in part."""

import shutil

import pytest

from mesh.external_programs.sandbox.bubblewrap import unavailable

_found = unavailable()
needs_sandbox = pytest.mark.skipif(
    _found is not None, reason=f"no sandbox can be made: {_found and _found.why}"
)


def forbid_nesting(folder):
    """Put a bubblewrap into a folder within which no other works, as under Ubuntu's AppArmor."""
    folder.mkdir(exist_ok=True)
    (folder / "bwrap").write_text(
        '#!/bin/sh\ncase $1 in --unshare-user) set -- --disable-userns "$@" ;; esac\n'
        f'exec {shutil.which("bwrap")} "$@"\n'
    )
    (folder / "bwrap").chmod(0o755)
    return folder
