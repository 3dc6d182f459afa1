"""The pages of the electors' decisions. All they show comes from certificates verified here."""

import asyncio
import shlex
from typing import Any
from urllib.parse import quote

from nicegui import ui

from mesh.local.errors import Refused
from mesh.local.requests.trace_facts import decided_in
from mesh.local.wording.votes import reliance
from mesh.telemetry.event_text import Names
from mesh.telemetry.mesh_events import MeshEvents
from mesh.web import gaps
from mesh.web.certificates import NAME_DIGITS, Certificate, Certificates
from mesh.web.skills import Skill
from mesh.web.viewer import Viewer
from mesh.web.widgets import (
    Cell,
    Facts,
    Pager,
    Row,
    Table,
    badge,
    box,
    button,
    card,
    code,
    run_url,
    text,
    trace_url,
)
from mesh.web.wording import counted, line, literal, whole
from protocols.event_search import EventQuery

PAGE = 50
COLUMNS = ("Decision", "Outcome", "Status", "Margin", "Dissent", "Decided")
NOTHING = "No decisions yet.\nPut a question to the electors with “mesh decide SKILL key=value”."
UNKNOWN = "No elector on this machine remembers this decision, and no certificate of it is kept."
NO_RUN = "a client, or a run that no reachable event log names any more"
VOTED = "tasks.voted"


async def _known(
    viewer: Viewer, certificates: Certificates, of_all: bool
) -> tuple[list[Certificate], Names]:
    """Returns the certificates and the peers' names. For new ones, one elector is enough."""
    status = await viewer.ask("status")
    electors = (status["electorate"] or {}).get("electors", ())
    asked = [status["id"]] if status["id"] in electors and not of_all else electors
    names = {entry.id: entry.name for entry in viewer.folder.peers()}
    names |= {member["id"]: member["name"] for member in status["members"]}
    known, is_heard = await asyncio.to_thread(certificates.newest, asked)
    gaps.note({"silent": [] if is_heard or not asked else ["an elector on this machine"]})
    return known, Names(names)


class DecisionsView:
    """The page that lists decisions, newest first."""

    def __init__(self, viewer: Viewer, certificates: Certificates) -> None:
        self._viewer = viewer
        self._certificates = certificates
        self._is_new = True
        with viewer.main:
            text("Decisions", tag="h1")
            with box("card flush"):
                self._table = Table("Decisions", COLUMNS)
            self._pager = Pager("Newer", "Older", viewer.refresh)

    async def read(self) -> None:
        """Reads and verifies the current page of certificates, and shows it."""
        known, names = await _known(self._viewer, self._certificates, self._is_new)
        self._is_new = False
        first = self._pager.cursor or 0
        rows: list[Row] = []
        skills: dict[str, Skill] = {}
        for each in known[first : first + PAGE]:
            if not (it := each.proven):
                it = await asyncio.to_thread(self._certificates.verified, each, names)
            link, when = {"href": f"/decisions/{quote(each.name)}"}, {"time": each.decided}
            if not it["valid"]:
                link |= {"text": each.name, "note": it["reason"]}
                rows.append((each.name, (link, badge("invalid"), "", "", "", when)))
                continue
            skill = skills[it["skill"]] = skills.get(it["skill"]) or await self._viewer.skill(
                it["skill"]
            )
            link |= {"text": skill.skill, "note": line(skill.shown(it["input"], is_input=True))}
            dissent = ", ".join(vote["peer"] for vote in it["dissent"]) or "none"
            cells = (link, _outcome(it, skill), badge(it["status"]), _margin(it), dissent, when)
            rows.append((each.name, cells))
        self._table.show(rows, NOTHING)
        following = first + PAGE if len(known) > first + PAGE else None
        self._pager.show(counted(len(known), "decision") if known else "", following, len(known))


class DecisionView:
    """The page of one decision. It is drawn once, because a decision never changes.

    `task` and `place`, if given, name the step that has recorded the decision.
    """

    def __init__(
        self, viewer: Viewer, certificates: Certificates, ballot: str, task: str, place: str
    ) -> None:
        self._viewer = viewer
        self._certificates = certificates
        self._names = (ballot, ballot[:NAME_DIGITS])
        self._step = (task, place)
        self._ballot, self._task = "", ""
        self._is_drawn = asyncio.Event()
        self._has_run = False
        with viewer.main, box(""):
            self._title = text("Decision", tag="h1")
            text(ballot, "mono muted")
        with viewer.main:
            self._problem = text(classes="notice bad").props("role=alert")

    async def read(self) -> None:
        """Finds and verifies the certificate, and draws the decision if that is not done yet."""
        if self._is_drawn.is_set():
            return
        known, names = await _known(self._viewer, self._certificates, of_all=True)
        recorded = await self._recorded()
        found = next((each for each in known if each.name in self._names), recorded)
        if found is None:
            self._problem.text = gaps.unless_unknown(UNKNOWN)
            return
        it = await asyncio.to_thread(self._certificates.verified, found, names)
        if it["valid"] and found is recorded and not it["ballot"].startswith(self._names[0]):
            it = {"valid": False, "reason": "the step holds the certificate of another decision"}
        self._problem.text = (
            "" if it["valid"] else f"This decision's certificate is invalid: {it['reason']}"
        )
        if it["valid"]:
            self._ballot = it["ballot"]
            self._draw(found, it, await self._viewer.skill(it["skill"]))
            self._is_drawn.set()

    async def _recorded(self) -> Certificate | None:
        """Returns the certificate in the step that the address names, if it is of this ballot."""
        task, place = self._step
        if not (task and place):
            return None
        try:
            (step,) = (await self._viewer.ask("steps", task=task, place=place))["steps"]
        except Refused:
            return None
        decided = decided_in(step)
        if decided is None or decided.ballot != self._names[0]:
            return None
        self._task, data = task, step["value"][1].get("certificate")
        return Certificate(self._names[1], step["ended"], data) if type(data) is bytes else None

    async def read_run(self) -> None:
        """Finds the run that held the vote. It is separate from `read`, as logs can be long."""
        await self._is_drawn.wait()
        if self._has_run:
            return
        task = self._task or await asyncio.to_thread(self._voted_by)
        facts: dict[str, Cell | None] = {"Held by": NO_RUN}
        if task:
            try:
                row = await self._viewer.ask("task", task=task)
            except Refused as refused:
                if refused.kind != "UnknownTask":
                    raise
                facts = {"Held by": {"text": "a run that is no longer stored", "id": task}}
            else:
                name, cause = row["skill"].rpartition("@")[0], row.get("cause")
                facts = {"Held by": {"text": name, "href": run_url(task), "id": task}}
                if cause:
                    link = {"text": line(cause["source"]), "href": trace_url(chain=cause["chain"])}
                    facts["In the chain of"] = link
        self._run.show(facts)
        self._has_run = True

    def _voted_by(self) -> str:
        query = EventQuery((VOTED,), (self._ballot,))
        for among in (
            (),
            None,
        ):  # One peer has logged it, so other hosts are asked only after this.
            for each in MeshEvents(self._viewer.folder.path, among=among).search(query):
                if each.event["event"] == VOTED:
                    return str(each.event["task"])
        return ""

    def _draw(self, found: Certificate, it: dict[str, Any], skill: Skill) -> None:
        self._title.text = skill.skill
        with box("card"):
            Facts("About the decision").show(
                {
                    "Outcome": _outcome(it, skill),
                    "Status": badge(it["status"]),
                    "Margin": _margin(it),
                    "Rule": it["rule"] + (", of independent answers" * it.get("independent", 0)),
                    "On the field": it.get("on"),
                    "Tolerates": counted(it["tolerates"], "dishonest voter"),
                    "Decided": {"time": found.decided},
                }
            )
            if "why" in it:
                text(f"{it['why'][0].upper()}{it['why'][1:]}.", "notice")
            if it.get("relies_on"):
                text(reliance(it["relies_on"]), "notice")
            code(whole(skill.shown(it["input"], is_input=True)))
            self._run = Facts("Its run")
        with box("halves"):
            with card("Votes"):
                _draw_votes(it, skill)
            with box("stack"):
                with card("Tally"):
                    Table("By answer", ("Answer", "Votes")).show(
                        [
                            (str(at), (_answer(answer, it, skill), _share(votes, it["voters"])))
                            for at, (answer, votes) in enumerate(it["counts"])
                        ],
                        "No valid vote was cast.",
                    )
                with card("Certificate"):
                    is_open = self._viewer.grant is None or not skill.has_secrets
                    draw_certificate(self._viewer, found, it, may_download=is_open)


def draw_certificate(
    viewer: Viewer, found: Certificate, it: dict[str, Any], *, may_download: bool = True
) -> None:
    """Draws a valid certificate's signers, and the instructions to verify it offline."""
    file, root = f"{found.name}.cert", viewer.folder.root_public
    Facts("Verification").show(
        {
            "Checked against the root key": badge("valid"),
            "Signed by": ", ".join(sorted(it["signers"])),
            "Electors": f"{it['electors']}, in epoch {it['epoch']}",
        }
    )
    if not may_download:
        text("A token does not get this file, because it may hold sensitive values.", "muted")
        return
    text(
        "Anyone can verify this file offline. It has the input and answers, unmasked. Download it, "
        "and run this in the folder that you have saved it in:",
        "muted",
    )
    code(shlex.join(["mesh", "verify", file, "--mesh", str(root)]))
    text(f"On another machine, download the root key too, and write “--mesh {root.name}”.", "muted")
    with box("bar"):
        button("Download", lambda: ui.download.content(found.data(), file))
        button("Download the root key", lambda: ui.download.content(root.read_bytes(), root.name))


def _answer(answer: Any, it: dict[str, Any], skill: Skill) -> str:
    """Returns a compared value as masked text. With ``on``, it is masked as that field."""
    if "on" not in it:
        return line(literal(skill.shown(answer)))
    shown = skill.shown({it["on"]: answer})
    return line(literal(shown[it["on"]] if isinstance(shown, dict) else shown))


def _share(votes: int, voters: int) -> dict[str, Any]:
    return {"text": f"{votes} of {voters}", "bar": votes / voters}


def _outcome(it: dict[str, Any], skill: Skill) -> str:
    return "none" if it["status"] != "certified" else _answer(it["choice"], it, skill)


def _margin(it: dict[str, Any]) -> str:
    return f"{it['margin']} (certified above {it['needed']})"


def _draw_votes(it: dict[str, Any], skill: Skill) -> None:
    columns = ["Voter", "Vote", "Answer"]
    if any(vote["confidence"] is not None for vote in it["votes"]):
        columns.append("Confidence")
    rows = [_vote(vote, it, skill) for vote in it["votes"]]
    rows += [(name, (name, badge("no answer"), "", "")) for name in it["missing"]]
    Table("By voter", columns).show((key, cells[: len(columns)]) for key, cells in rows)
    if shared := {voter: each[1:] for voter, each in it.get("sources", {}).items() if each[1:]}:
        Table("Sources", ("Voter", "Relied on")).show(
            (voter, (voter, ", ".join(parties))) for voter, parties in shared.items()
        )


def _vote(vote: dict[str, Any], it: dict[str, Any], skill: Skill) -> Row:
    answers, stance = [vote["answer"]], "dissents" if vote in it["dissent"] else "agrees"
    if vote.get("contradicts"):
        answers, stance = vote["contradicts"], "contradicts itself"
    elif vote in it["invalid"]:
        stance = "invalid"
    elif vote.get("abstains"):
        answers, stance = [], "no answer" if vote["peer"] in it["unanswered"] else "abstains"
    elif vote["peer"] in it["unanswered"]:
        stance = "not independent"
    sure = "" if vote["confidence"] is None else f"{vote['confidence']:.0%}"
    said: Cell = " and ".join(_answer(answer, it, skill) for answer in answers)
    if "on" in it and (vote in it["invalid"] or vote.get("contradicts")):  # These may be whole.
        said = " and ".join(_answer(skill.shown(answer), it, skill) for answer in answers)
    elif vote.get("whole") is not None:
        said = {"text": said, "note": whole(literal(skill.shown(vote["whole"])))}
    voter = {"text": vote["peer"], "note": line(vote.get("agent", ""))}
    return vote["id"], (voter, badge(stance), said, sure)
