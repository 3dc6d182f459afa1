"""The commands for decisions: decide, and verify, which needs no peer and no network."""

import shlex
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from mesh.cli.inputs.arguments import json_given, parse_inputs
from mesh.cli.tasks.call_and_submit import InputsArgument, SkillArgument
from mesh.cli.tasks.why import apart, file_of, reason_of
from mesh.cli.terminal.interrupts import on_interrupt
from mesh.cli.terminal.options import DirOption, JsonOption, duration_option
from mesh.cli.terminal.output import (
    FAILED,
    SLOW_S,
    TIMED_OUT,
    USAGE,
    fail,
    print_json,
    print_value,
    say,
)
from mesh.cli.terminal.target import connect, is_remote

if TYPE_CHECKING:
    from mesh.local.deciding import Decision

GOES_ON = (
    "the electors continue the ballot without this command, unless it was still queued: "
    "`mesh tasks` lists the local tasks that are computing answers, and `mesh cancel TASK` "
    "stops one"
)
EARLIER_RULES = {
    "text": "which took answers such as 10² and 102, or 5! and 5, for the same",
    "number": "which rounded numbers to millionths",
}
"""What to know of certificates whose answers were compared by these."""

CloseOption = Annotated[
    float | None,
    duration_option(
        "--close",
        "How long voters have to answer. Defaults to one minute, or without --deadline to the "
        "skill's timeout if that is longer.",
        least=0.001,
    ),
]
DeadlineOption = Annotated[
    float | None,
    duration_option("--deadline", "Give up on the decision after this long.", least=0.001),
]


def decide(
    skill: SkillArgument,
    inputs: InputsArgument = None,
    voters: Annotated[
        int | None,
        typer.Option("--voters", min=1, help="The number of electors that vote. Defaults to all."),
    ] = None,
    rule: Annotated[
        str,
        typer.Option(
            "--rule",
            help="The voting rule: majority, supermajority:2/3, unanimous or median. Add :vetoes "
            "to a supermajority to resist dishonest vetoes rather than fake approvals.",
        ),
    ] = "majority",
    distinct: Annotated[
        list[str] | None,
        typer.Option(
            "--distinct",
            help="Require the electors to differ in this label. For example, `model` requires "
            "different model:… labels. Can be repeated.",
        ),
    ] = None,
    option: Annotated[
        list[str] | None,
        typer.Option(
            "--option",
            help="An allowed answer. Can be repeated. By default, any answer is allowed.",
        ),
    ] = None,
    on: Annotated[
        str | None,
        typer.Option(
            "--on",
            metavar="FIELD",
            help="Compare only this field of the answers. Its value is the outcome.",
        ),
    ] = None,
    parse: Annotated[bool, typer.Option("--parse", help="Parse each --option as JSON.")] = False,
    compare: Annotated[
        str,
        typer.Option(
            "--compare",
            help="How to compare answers: text (the default), which ignores differences such as "
            "case and extra spaces, or exact. Without --option, a word that has a digit keeps its "
            "case.",
        ),
    ] = "",
    independent: Annotated[
        bool | None,
        typer.Option(
            "--independent/--no-independent",
            show_default=False,
            help="By default, equal answers count only once if they rely on the same peer or "
            "worker token, and a vote that fails only for that reason is refused. --independent "
            "shows such a vote, and --no-independent counts all answers.",
        ),
    ] = None,
    close: CloseOption = None,
    deadline: DeadlineOption = None,
    certificate: Annotated[
        Path | None,
        typer.Option(
            "--certificate",
            metavar="FILE",
            help="Save a copy of the decision's certificate to this file.",
        ),
    ] = None,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Have the electors run a skill independently and vote, with Byzantine fault tolerance.

    Exits with status 1 if the vote is not certified, and 4 if no answer came in time.

    Notes:
        With --url, the token needs `--votes` for the skill, and the certificate is saved in the
        current folder, or only to --certificate.

        --json prints `{"choice", "leading", "outcome", "invalid": [vote], "unanswered": [peer],
        "status": "certified" or "leaning" or "undecided", "margin",
        "needed", "votes": [{"peer", "id", "agent", "answer", "confidence", "abstains",
        "contradicts", "reason"}], "dissent", "missing", "rule", "tolerates", "honest_majority",
        "compared", "look_alikes": [{"answers", "difference"}], "ballot", "certificate": path,
        "error"}`.
        `choice` is the winner as it was spelled, or null unless the vote is certified. `leading` is
        the answer that is ahead, and `outcome` is its normalised form. Without --json, the command
        prints the outcome of a certified vote, and the status of any other. The object also has
        `"independent"`, `"sources": {peer: [party]}`, and `"relies_on": [party]` for the parties
        that could have decided alone. `warning` is added if a restored mesh has decided with fewer
        electors than it had before. `why` is added if the vote is not certified. With --on, the
        object has `on`, and each vote has its `whole` answer.
    """
    from mesh.client import Refused
    from mesh.local.ipc.discovery import find_folder

    if on == "":
        fail("--on takes the name of one field of the answers, such as verdict", USAGE)
    values, options = parse_inputs(inputs or []), _options(option or [], parse)
    home = None if is_remote() else find_folder(folder)
    with connect(home, deadline) as client:
        try:
            with on_interrupt(lambda: GOES_ON), _progress(home, client.home, skill):
                decision = client.decide(
                    skill, values, voters=voters, rule=rule, distinct=distinct or "peer",
                    options=options, compare=compare, close=close, deadline=deadline,
                    independent=independent, on=on,
                )  # fmt: skip
        except Refused as error:
            if as_json:
                print_json(_refusal(error.kind, error.message))
            usage = error.kind in ("InvalidBallot", "InvalidInput")
            fail(error.message, USAGE if usage else FAILED)
        except TimeoutError as error:
            fail(f"timed out waiting for the decision: {error}", TIMED_OUT)
    if home is None:
        path, reasons = _save(decision, certificate or Path(f"{decision.ballot}.cert"), None), {}
    else:
        path = _save(decision, file_of(home, decision.ballot), certificate)
        reasons = _reasons(home, decision)
    if as_json:
        print_json(_line(decision, path, reasons))
    else:
        _tell(decision, path, reasons)
    if decision.warning:
        say(f"mesh: warning: {decision.warning}")
    if not decision.is_certified:
        raise SystemExit(FAILED)


@contextmanager
def _progress(home: Path | None, peer: str, skill: str) -> Iterator[None]:
    """Show the skill's queue of votes whenever it has changed, until the block ends."""
    from mesh.local.ipc.discovery import sockets
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask

    name, address = skill.partition("@")[0], home and dict(sockets(home)).get(peer)
    ended = threading.Event()

    def watch() -> None:
        shown = ""
        while not ended.wait(SLOW_S):
            text = f"waiting for the voters of {name}"
            with suppress(NoAnswer, QuestionRefused):
                queues = ask(address, "decide.queues", timeout_s=SLOW_S) if address else {}
                if line := queues.get(name):
                    text += f" (votes at {peer}: {line['open']:,} open, {line['queued']:,} queued)"
                if address and (lacking := ask(address, "restore.electors", timeout_s=SLOW_S)):
                    text += f": {lacking['text']}"
            if text != shown and not ended.is_set():
                say(shown := text)

    threading.Thread(target=watch, daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def verify(
    file: Annotated[Path, typer.Argument(metavar="FILE", help="A decision's certificate.")],
    mesh: Annotated[
        Path | None,
        typer.Option(
            "--mesh",
            metavar="ROOT",
            help="The mesh's root.pub file, or its folder. Defaults to the mesh folder (see "
            "--dir).",
        ),
    ] = None,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Verify a decision's certificate offline, using only the mesh's public root key.

    Exits with status 1, and prints the reason, if the certificate is not valid.

    Notes:
        --json prints `{"valid": bool, "outcome", "reason"}`, and for a valid certificate also its
        `choice` (null unless it is certified), `leading`, status, margin, votes, `sources`,
        `relies_on`, `signers`, `skill`, `input`, `epoch` and more.
    """
    from mesh.local.parsing.texts import read_at_most

    try:
        with file.open("rb") as opened:
            data = read_at_most(opened)
    except OSError as error:
        fail(f"{file}: {error.strerror}", USAGE)
    except ValueError as error:
        fail(f"{file} is not a valid certificate: {error}", USAGE)
    found = verified(data, mesh, folder)
    if as_json:
        print_json(found)
    elif found["valid"]:
        _tell_outcome(found["status"], found["outcome"], found["leading"])
        say(_verdict(found))
        if "why" in found:
            say(found["why"])
        if named := [f"{it['agent']} at {it['peer']}" for it in found["votes"] if "agent" in it]:
            say(f"agents: {', '.join(named)}")
        for vote in found["invalid"]:
            say(f"  {vote['peer']}: invalid answer {vote['answer']!r}")
        for peer, parties in found.get("sources", {}).items():
            if others := _beside(parties):
                say(f"  {peer}: answered{others}")
        _tell_deciders(found.get("relies_on", []))
        for pair in found["look_alikes"]:
            say(apart(pair))
        if found["compared"] in EARLIER_RULES:
            say(f"made by an earlier version, {EARLIER_RULES[found['compared']]}")
    else:
        say(f"mesh: {file} failed verification: {found['reason']}")
    if not found["valid"]:
        raise SystemExit(FAILED)


def verified(certificate: bytes, root: Path | None, folder: Path | None) -> dict[str, Any]:
    """Return what a certificate proves under a root key, or else under that of a mesh folder."""
    from mesh.runtime.local_server.views.certificates import read_decision
    from protocols.identity import text_id
    from protocols.voting.certificate import CertificateRefused

    try:
        return read_decision(certificate, _root(root, folder), text_id)
    except CertificateRefused as error:
        return {"valid": False, "outcome": None, "reason": str(error)}


def _save(decision: "Decision", kept: Path, wanted: Path | None) -> Path:
    """Keeps the certificate in the mesh folder, for `mesh why`, and a copy where it is wanted."""
    path = decision.save(kept)
    if wanted is None:
        return path
    try:
        return decision.save(wanted)
    except OSError as error:
        say(f"mesh: {wanted} cannot be written: {error.strerror}; the certificate is in {path}")
        return path


def _options(texts: list[str], parse: bool) -> list[Any]:
    return [json_given(text, "--option") for text in texts] if parse else list(texts)


def _root(given: Path | None, folder: Path | None) -> bytes:
    from mesh.local.ipc.discovery import find_folder
    from mesh.storage.keys import load_key

    place = find_folder(folder) if given is None else given
    file = place / "root.pub" if place.is_dir() else place
    if given is not None and not file.is_file():
        fail(f"there is no {file}: give --mesh the root.pub of the mesh that decided", USAGE)
    return load_key(file, "root-public")


def _verdict(found: dict[str, Any]) -> str:
    lies = found["tolerates"]
    independent = " of independent answers" if found.get("independent") else ""
    independent += f", on the field {found['on']!r}" if "on" in found else ""
    voters = f"{found['voters']} voters{' of a panel' if found['panel'] else ''}"
    return (
        f"{found['status']} under {found['rule']}{independent}: margin {found['margin']} (a margin "
        f"above {found['needed']} is safe against {lies} {'liar' if lies == 1 else 'liars'}); "
        f"{len(found['votes'])} of {voters} answered, {len(found['signers'])} electors signed"
    )


def _reasons(home: Path, decision: "Decision") -> dict[str, str]:
    """Return why this machine's voters cast no vote, by id. Each knows only its own reason."""
    from mesh.local.ipc.discovery import read_mesh

    abstained = {vote.id for vote in decision.votes if vote.abstains or vote in decision.invalid}
    local = read_mesh(home).peers if abstained else []
    told = {
        entry.id: reason_of(home, decision.ballot, entry.name)
        for entry in local
        if entry.id in abstained
    }
    return {voter: reason for voter, reason in told.items() if reason}


def _line(decision: "Decision", path: Path, reasons: dict[str, str]) -> dict[str, Any]:
    import msgspec

    line: dict[str, Any] = msgspec.to_builtins(msgspec.structs.replace(decision, certificate=b""))
    for vote in line["votes"]:
        vote["reason"] = reasons.get(vote["id"])
        vote.setdefault("agent", "")
    return {**line, "certificate": str(path), "error": None}


def _refusal(kind: str, message: str) -> dict[str, Any]:
    return {
        "outcome": None,
        "choice": None,
        "leading": None,
        "status": "undecided",
        "margin": 0,
        "votes": [],
        "certificate": None,
        "error": {"kind": kind, "message": message},
    }


def _tell_outcome(status: str, outcome: Any, leading: Any) -> None:
    """Print an outcome only if it is certified, so that a script cannot act on any other."""
    print_value(outcome if status == "certified" else status)
    if status == "leaning":
        say(f"leading: {leading!r}")
    elif leading != outcome:
        say(f"choice: {leading!r}")


def _beside(parties: list[str]) -> str:
    """Name the sources of an answer other than its voter, which comes first."""
    return f" (relying on {', '.join(parties[1:])})" if parties[1:] else ""


def _tell_deciders(parties: list[str]) -> None:
    from mesh.local.wording.votes import reliance

    if parties:
        say(f"{reliance(parties)}; an independent vote counts each party once")


def _tell(decision: "Decision", path: Path, reasons: dict[str, str]) -> None:
    from mesh.local.wording.votes import voter_name

    _tell_outcome(decision.status, decision.outcome, decision.leading)
    say(f"{decision.status}: margin {decision.margin}, needed above {decision.needed}")
    if decision.why:
        say(decision.why)
    for vote in decision.votes:
        said = f"{vote.answer}" if not decision.look_alikes else repr(vote.answer)
        said = said if not vote.contradicts else "signed two conflicting answers"
        sure = f", {vote.confidence:.0%} sure" if vote.confidence is not None else ""
        if vote.abstains:
            why = reasons.get(vote.id, "only its own peer's log says why")
            said = f"{'no answer' if vote.peer in decision.unanswered else 'abstains'}: {why}"
        elif vote in decision.invalid:
            said = f"invalid answer {vote.answer!r}"
            said += f": {reasons[vote.id]}" if vote.id in reasons else ""
        said += sure + _beside(decision.sources.get(vote.peer, []))
        if vote.peer in decision.unanswered and not vote.abstains:
            said += "; not counted, because it shares a source with an equal answer"
        say(f"  {voter_name(vote.peer, vote.agent)}: {said}")
        if decision.on and vote.whole not in (None, vote.answer):
            say(f"    {vote.whole!r}")
    for peer in decision.missing:
        say(f"  {peer}: not heard")
    for pair in decision.look_alikes:
        say(apart({"answers": pair.answers, "difference": pair.difference}))
    if decision.votes and all(vote.abstains or vote in decision.invalid for vote in decision.votes):
        say(
            "no voter gave a valid answer: run `mesh call` with the same input to see what the "
            "skill returns"
        )
    _tell_deciders(decision.relies_on)
    if not decision.tolerates:
        say("with fewer than four voters, a single dishonest voter can change the outcome")
    say(f"certificate: {path}; `mesh verify {shlex.quote(str(path))}` checks it anywhere")
    say(f"to see how the voters reached their answers: mesh why {decision.ballot}")
