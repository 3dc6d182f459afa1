"""Virtual environments that run another source tree on the dependencies of the current one."""

import os
import sys
import sysconfig
import venv

from hatchling.builders.wheel import WheelBuilder

DEPENDENCIES = sysconfig.get_path("purelib")
NOT_INHERITED = ("PYTHONPATH", "PYTHONHOME", "PYTHONDONTWRITEBYTECODE", "VIRTUAL_ENV", "MESH_DIR")


def make_environment(folder, source, project):
    """Make an environment that imports from `source`, and return its interpreter.

    Python does not read the `.pth` files of a folder that a `.pth` file names. So the dependencies
    can be imported there, but the working tree cannot, in whatever way a process is started.

    Args:
        folder: Where the environment is made.
        source: The folder with the packages.
        project: The folder whose ``pyproject.toml`` gives the version and the requirements.
    """
    venv.create(folder, symlinks=True)
    python = folder / "bin" / "python"
    packages = folder / f"lib/python3.{sys.version_info.minor}/site-packages"
    (packages / "source.pth").write_text(f"{source}\n{DEPENDENCIES}\n")
    wheel = WheelBuilder(str(project))
    details = packages / f"stigmesh-{wheel.metadata.version}.dist-info"
    details.mkdir()
    metadata = wheel.config.core_metadata_constructor(wheel.metadata)
    (details / "METADATA").write_text(metadata, encoding="utf-8")
    for name, target in {**wheel.metadata.core.scripts, "pytest": "pytest:console_main"}.items():
        module, _, function = target.partition(":")
        script = python.with_name(name)
        call = f"if __name__ == '__main__':\n    raise SystemExit({module}.{function}())"
        script.write_text(f"#!{python}\nimport {module}\n{call}\n")  # Process pools import it.
        script.chmod(0o755)
    return python


def inherited_variables():
    """Return this process's variables, without those that would lead to another version."""
    return {name: value for name, value in os.environ.items() if name not in NOT_INHERITED}
