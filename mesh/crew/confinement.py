"""What a crew checks and says about its sandbox."""

from typing import Any

from mesh.crew.errors import CrewError
from mesh.crew.settings import FILE, Settings
from mesh.external_programs.guarded import inherited_environment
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
            "Tests run in a sandbox, because a known agent has worked for this crew. This host's "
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
