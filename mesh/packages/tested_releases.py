"""Compares the installed agent frameworks with the releases that the mesh was tested with.

The integrations patch their frameworks, so another release may behave differently although every
name is still there. The tested releases are the bounds of the extras in the package's metadata.
"""

import re
from importlib.metadata import PackageNotFoundError, requires, version
from typing import NamedTuple

FRAMEWORKS = {
    "langgraph": "langgraph",
    "openai-agents": "openai-agents",
    "pydantic-ai": "pydantic-ai-slim",
}
"""The distribution of each framework, by the name of its extra."""
_REQUIREMENT = re.compile(r"([\w.-]+)(?:\[.*?\])?([^;]*);\s*extra\s*==\s*['\"]([\w-]+)['\"]")


class Untested(NamedTuple):
    """An installed distribution outside the releases from `lowest` to just below `limit`."""

    name: str
    found: str
    lowest: str
    limit: str
    extra: str

    @property
    def reason(self) -> str:
        """What is wrong with it."""
        return (
            f"stigmesh was tested with {self.name}>={self.lowest},<{self.limit}, so durable runs "
            f"may behave differently with {self.found}"
        )

    @property
    def remedy(self) -> str:
        """The command that installs a tested release."""
        return f"pip install 'stigmesh[{self.extra}]'"


def untested_in(extra: str) -> list[Untested]:
    """Returns the parts of a framework that are outside their bounds, if it is installed."""
    if extra not in FRAMEWORKS or not version_of(FRAMEWORKS[extra]):
        return []
    found = []
    for parts in filter(None, map(_REQUIREMENT.match, requirements_of("stigmesh"))):
        bounds = dict(re.findall(r"(>=|<)([0-9.]+)", parts[2]))
        if parts[3] == extra and len(bounds) == 2 and (installed := version_of(parts[1])):
            lowest, limit = bounds[">="], bounds["<"]
            if not numbers_of(lowest) <= numbers_of(installed) < numbers_of(limit):
                found.append(Untested(parts[1], installed, lowest, limit, extra))
    return found


def requirements_of(name: str) -> list[str]:
    """Returns what a distribution requires, or nothing if it is not installed."""
    try:
        return requires(name) or []
    except PackageNotFoundError:
        return []


def version_of(name: str) -> str:
    """Returns the version of a distribution, or "" if it is not installed."""
    try:
        return version(name)
    except PackageNotFoundError:
        return ""


def numbers_of(text: str) -> tuple[int, ...]:
    """Returns the numbers at the start of a version, for comparisons."""
    parts = re.match(r"[0-9]+(\.[0-9]+)*", text)
    return tuple(int(part) for part in parts[0].split(".")) if parts is not None else ()
