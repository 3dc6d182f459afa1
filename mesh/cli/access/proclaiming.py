"""The steps that all revocations share: who is an elector, and who has stored a statement."""

from pathlib import Path
from typing import Any

from mesh.cli.terminal.local_peers import ASK_S
from mesh.cli.terminal.output import FAILED, say

FORCED = "--force revokes it anyway"


def electors_known(entry: Any) -> list[str]:
    """Return the electors that a peer knows of. A revocation must not fail for lack of them."""
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    try:
        told: dict[str, Any] = ask(Path(entry.socket), "electorate", timeout_s=ASK_S)
    except (NoAnswer, QuestionRefused):
        return []
    electors: list[str] = told["electors"]
    return electors


def confirmation(entry: Any, statement: bytes) -> dict[str, Any] | None:
    """Ask which other members have stored a revocation. Return None if the peer cannot say.

    That is no failure, because the revocation is in force. The peer may be stopping because the
    revocation has ended its own credential.
    """
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    try:
        told: dict[str, Any] = ask(
            Path(entry.socket), "revocation.confirm", {"statement": statement}, timeout_s=ASK_S
        )
    except (NoAnswer, QuestionRefused):
        return None
    return told


def report_single_copy(name: str, subject: str | None, told: dict[str, Any] | None) -> None:
    """Say that no other member has confirmed a revocation, and fail unless there is no other."""
    repeat = "repeat this command" + (f" with the id {subject}" if subject else "")
    if told is None:
        remedy = f"{name} could not ask the other members, so {repeat} on another member's host"
    elif told["alone"]:
        remedy = (
            f"{name} knows no other member: add one (`mesh up -n`, `mesh invite`), or {repeat} "
            "if you ever put back an older copy of its folder"
        )
    else:
        remedy = (
            f"Keep {name} running, start or reconnect another member (`mesh peers` lists them), "
            f"and {repeat} until this warning is gone"
        )
    say(
        f"warning: only {name} is known to have stored the revocation. If its disk is lost before "
        f"another member has it, the revocation is lost too. {remedy}"
    )
    if told is None or not told["alone"]:
        raise SystemExit(FAILED)
