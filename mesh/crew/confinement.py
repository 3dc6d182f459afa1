"""What a crew checks and says about its sandbox, and how its hosts agree on having one.

Any host may test any change. So a host that has turned its sandbox on requires one of all hosts,
until it runs without one, or another host overrules it with ``--force``. A host that says nothing
follows that, and also confines its tests once a known agent has worked anywhere.
"""

from typing import Any

import msgspec

from mesh.crew.board import CrewBoard
from mesh.crew.errors import CrewError
from mesh.crew.settings import FILE, Settings
from mesh.external_programs.guarded import inherited_environment
from mesh.external_programs.sandbox.access import Access
from mesh.external_programs.sandbox.launcher import require_sandbox

ADVICE = (
    "The sandbox hides your home, your ignored files and most variables: name what is needed with "
    f"`read`, `write` and `env` under [sandbox] in {FILE}"
)


def check_sandbox(settings: Settings) -> None:
    """Check that the sandbox can be made, if it is on.

    Raises:
        CrewError: It cannot.
    """
    try:
        if settings.sandbox is not None:
            require_sandbox("--no-sandbox")
    except ValueError as error:
        raise CrewError(str(error)) from None


class SandboxRule:
    """One host's part in the rule on the sandbox.

    Args:
        here: The host's name.
        is_shared: Whether other hosts can run the crew, because its branch is a remote's.
        is_forced: Whether ``--force`` was passed.
    """

    def __init__(self, here: str, *, is_shared: bool, is_forced: bool) -> None:
        self._here, self._is_shared, self._is_forced = here, is_shared, is_forced

    def followed(self, settings: Settings, board: CrewBoard) -> Settings:
        """Return the settings with the sandbox that the crew needs.

        Raises:
            CrewError: This host has turned that off, or cannot make one.
        """
        why = _need(settings, board, self._others(settings, board))
        if settings.sandbox is not None or not why:
            return settings
        if settings.waives_sandbox:
            raise CrewError(
                f"this host would test the crew's changes with all your rights, but {why}. Leave "
                "out --no-sandbox, or add --force to change that rule for all hosts"
            )
        confined = msgspec.structs.replace(settings, sandbox=Access())
        try:
            check_sandbox(confined)
        except CrewError as error:
            raise CrewError(f"{why}, and {error}") from None
        return confined

    def share(self, settings: Settings, board: CrewBoard) -> None:
        """Store whether this host requires a sandbox, and whether it has a known agent."""
        hosts = sorted([*self._others(settings, board), *[self._here] * _requires(settings)])
        if self._is_shared and (settings.has_known_worker or hosts != board.confining_hosts()):
            board.put_confining_hosts(hosts)
        if settings.has_known_worker:
            board.put_known_agents_host(self._here)

    def _others(self, settings: Settings, board: CrewBoard) -> list[str]:
        """Return the other hosts that require a sandbox, unless this one overrules them."""
        if not self._is_shared or (self._is_forced and settings.waives_sandbox):
            return []
        return [it for it in board.confining_hosts() if it != self._here]


def sandbox_overruled(settings: Settings, board: CrewBoard) -> str:
    """Return why a run must stop, if another host has since changed that rule, or ""."""
    if settings.sandbox is None and (why := _need(settings, board, board.confining_hosts())):
        without = " without --no-sandbox" * settings.waives_sandbox
        return f"{why}, and this run has none for its tests. Run the crew again{without} to get one"
    if _requires(settings) and not board.confining_hosts():
        return "another host has turned the crew's sandbox off, and would test changes without one"
    return ""


def _requires(settings: Settings) -> bool:
    """Return whether a host has a sandbox for its own sake, and not because it follows others."""
    has_known = any(it.agent for it in settings.agents.values())
    return settings.sandbox is not None and (settings.confines_all or has_known)


def _need(settings: Settings, board: CrewBoard, hosts: list[str]) -> str:
    """Return why a host needs a sandbox for others' changes, given those that require one."""
    if hosts:
        return f"the changes of {', '.join(hosts)} need a sandbox"
    other = "" if settings.waives_sandbox else board.known_agents_host()
    return other and f"the changes of a known agent at {other} need a sandbox"


def sandbox_report(settings: Settings) -> dict[str, Any] | None:
    """Return the agents outside the sandbox and the variables that it drops, if it is on."""
    if settings.sandbox is None:
        return None
    own = [name for name, it in settings.agents.items() if not (it.agent or settings.confines_all)]
    return {"outside": own, "dropped": settings.sandbox.dropped(inherited_environment())}


def sandbox_text(settings: Settings) -> str:
    """Return what the first lines of a run say about the sandbox."""
    if (report := sandbox_report(settings)) is None:
        return "Agents and tests run with all your rights, and --sandbox would confine them"
    text = "Agents and tests run in a sandbox"
    if len(report["outside"]) == len(settings.agents):
        text = (
            "Tests run in a sandbox, because the crew's changes need one. This host's "
            "agents run with all your rights, and --sandbox would confine them too"
        )
    elif report["outside"]:
        text += f", apart from {', '.join(report['outside'])}, which --sandbox would confine too"
    if report["dropped"]:
        text += (
            f". Tests lack these variables, unless `env` under [sandbox] in {FILE} names them: "
            f"{', '.join(report['dropped'])}"
        )
    return text
