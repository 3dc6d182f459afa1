"""The page of a chain: its bill, a graph from left to right, and the details of each node."""

import asyncio
import time
from functools import partial

from nicegui import ui

from mesh.client.async_trace_facts import AsyncTraceFacts
from mesh.local.errors import Refused
from mesh.local.requests.chain_trace import CUT_SHORT, ChainTrace, Row, parents_of
from mesh.local.requests.chains import checked_id
from mesh.local.wording.traces import NOBODY, basis_of, untraced_of
from mesh.web import gaps
from mesh.web.chain_rows import Said, incomplete_of, places_of, row_of, url_of
from mesh.web.forms import confirm
from mesh.web.viewer import ANSWER_S, Viewer
from mesh.web.widgets import (
    Facts,
    Pager,
    Rows,
    asset,
    badge,
    box,
    button,
    text,
    tone_of,
    trace_url,
)
from mesh.web.wording import amounts, counted

NODES_LIMIT = 400
PAGE = 30
AGAIN_S = 3.0
CANCEL_S = 5.0
"""How long the dialog waits for a cancelled chain's tasks to end. The page shows the rest."""
NOTHING = "No stored run of a reaction or subscription has handled or written this entry."
NO_RUNS = (
    "No run of this chain is stored. A chain that was posted inside another one is shown as a "
    "part of that."
)
EFFECT = (
    "This stops the whole chain, also the parts that this page does not show. Its open runs are "
    "cancelled and run their undo steps. The entries that it has written stay."
)
SCORES = {"Right": 1, "Wrong": 0}


class ChainView:
    """The page that traces a chain. `key` and `chain` are as for `AsyncClient.trace`."""

    def __init__(self, viewer: Viewer, key: str, chain: str) -> None:
        self._viewer = viewer
        self._key, self._wanted = key, chain
        self._chain = ""
        """The chain that is shown. With a key, that changes when a later one reaches the entry."""
        self._drawn: list[Row] = []
        self._told: tuple[list[Row], int] = ([], 0)
        self._due_at = 0.0
        self._said: dict[str, Said] = {}
        with viewer.main.classes("trace"):
            with box("bar"):
                with box("grow"):
                    text(f"Trace of {key or 'a chain'}", tag="h1")
                    self._id = text(classes="mono muted")
                self._whole = text("The whole chain", "button", "a")
                self._cancel = button("Cancel…", self._ask_to_cancel, "danger steady")
            self._summary = text(classes="notice plain").props("role=status")
            with box("card") as self._about:
                self._facts = Facts("About the chain")
                self._untraced = text(classes="muted")
            self._graph = box("card chain").props("role=group aria-label=Trace tabindex=0")
            self._hops = Rows("Entries and runs", self._score).classes("hops")
            self._hops.props("grid hide-header").add_slot("item", asset("hop.html"))
            self._pager = Pager("Previous", "Next", self._turned)
        for each in (self._whole, self._cancel, self._about, self._graph):
            each.visible = False

    async def read(self) -> float:
        """Reads the chain's trace, and updates the graph and the details."""
        try:
            wanted = checked_id(self._wanted) if self._wanted or not self._key else ""
        except ValueError:
            self._summary.text = "This address names neither an entry nor a chain."
            return AGAIN_S
        async with asyncio.timeout(ANSWER_S):
            nodes = await (await self._viewer.client()).trace(self._key, chain=wanted)
        gaps.note({"silent": nodes.unanswered})
        notes = [CUT_SHORT] * nodes.is_cut_short
        notes += [f"the drawing has the first {NODES_LIMIT} boxes"] * (len(nodes) > NODES_LIMIT)
        notes += filter(None, [incomplete_of(nodes)])
        empty = gaps.unless_unknown(NOTHING if self._key else NO_RUNS)
        said = "; ".join(notes)
        self._summary.text = said[:1].upper() + said[1:] if nodes else empty
        self._graph.visible = bool(nodes)
        if (shown := nodes[:NODES_LIMIT]) != self._drawn:
            self._drawn = shown
            with self._graph.clear():
                self._draw(shown)
        if (self._pager.cursor or 0) >= max(1, len(nodes)):
            self._pager.reset()
        # The facts take several requests for each run, so other work in the mesh does not count.
        told = (list(nodes), self._pager.cursor or 0)
        if told != self._told or time.monotonic() >= self._due_at:
            self._due_at = time.monotonic() + AGAIN_S / 2
            await self._read_facts(nodes, told[1], "" if self._key else wanted)
            self._told = told
        return AGAIN_S

    async def _read_facts(self, nodes: ChainTrace, first: int, whole: str) -> None:
        facts, offers = AsyncTraceFacts(self._viewer.ask_with, nodes), self._viewer.offers
        page, places = range(first, min(first + PAGE, len(nodes))), places_of(nodes)
        told = [await facts.node(at) for at in page]
        draw = partial(row_of, may_score=offers.may_act, said=self._said)
        rows = [draw(node) | places[at] | {"key": at} for at, node in zip(page, told, strict=True)]
        self._hops.set("rows", rows)
        said = f"{first + 1:,} to {page.stop:,} of {len(nodes):,}" * (len(nodes) > PAGE)
        self._pager.show(said, page.stop if page.stop < len(nodes) else None)
        bill = await facts.bill(whole)
        self._chain = self._id.text = chain = bill["chain"]
        self._untraced.text = untraced_of(bill)
        self._whole.visible = bool(self._key and chain)
        self._whole.props["href"] = trace_url(chain=chain)
        is_open = bill["state"] in ("running", "being cancelled")
        self._cancel.visible = bool(chain) and is_open and offers.may_operate
        self._about.visible = bool(chain and (nodes or bill["is_posted"]))
        hops = [node["hop"] for node in nodes if node["kind"] == "run"]
        spent = amounts(bill["spent"]) or (gaps.NO_FIGURE if gaps.are_any() else "nothing")
        self._facts.show(
            {
                "State": bill["state"] and badge(bill["state"]),
                "Traced": f"{counted(len(hops), 'run')} in {counted(max(hops, default=0), 'hop')}",
                "Bill": {"text": spent, "note": f"of {basis_of(bill, nodes)}"},
            }
        )

    def _turned(self) -> None:
        ui.run_javascript(f"getHtmlElement({self._graph.id}).scrollIntoView()")
        self._viewer.refresh()

    def _ask_to_cancel(self) -> None:
        chain = self._chain  # Another one may be shown by the time of the answer.

        async def cancel() -> str:
            report = await (await self._viewer.client()).chain(chain).cancel(CANCEL_S)
            self._due_at = 0
            if not report.is_at_rest:
                return "The chain is being cancelled, and some of its tasks have yet to end"
            is_cancelled = report.state == "cancelled"
            return "Cancelled" if is_cancelled else f"It had already ended as “{report.state}”"

        confirm(self._viewer, "Cancel this chain", EFFECT, cancel)

    async def _score(self, action: str, task: str) -> None:
        """Score a run, and show beside it why the score does not count, if it does not."""

        async def give() -> str:
            self._said.pop(task, None)
            try:
                told = await (await self._viewer.client()).feedback(task, score=SCORES[action])
            except Refused as refused:
                if refused.kind != "Unattributed":
                    raise
                self._said[task] = (refused.message, False)
            else:
                if told["agent"] is None:
                    self._said[task] = (f"your score {NOBODY}, as no bid placed this run", False)
                elif told["task"] != task:
                    words = f"your score counts for {told['agent']}, whose result this passed on"
                    self._said[task] = (words, True)
            self._due_at = 0
            return ""

        await self._viewer.act(give)

    def _draw(self, nodes: list[Row]) -> None:
        """Place the nodes in a grid. A first child is in its parent's row, and others below."""
        rows = {-1: 0}
        for at, (node, parent) in enumerate(zip(nodes, parents_of(nodes), strict=True)):
            is_first = 0 <= parent == at - 1
            row = rows[at] = rows[at - 1] + (not is_first)
            column = 2 * node["depth"] + 1
            if parent >= 0:
                edge = box("edge" if is_first else "edge branch")
                edge.style(f"grid-area: {rows[parent]} / {column - 1} / {row + 1}")
            tone = tone_of(node.get("state") or "")
            with box(f"node {node['kind']} {tone}", "a") as link:
                text(node["name"], tag="span")
                text(_note(node), tag="small")
            link.style(f"grid-area: {row} / {column}")
            link.props.update({"href": url_of(node), "title": f"{node['name']}: {_note(node)}"})
            if (node["kind"], node["name"]) == ("entry", self._key):
                link.props("aria-current=true")


def _note(node: Row) -> str:
    if node["kind"] != "run":
        return ": ".join(filter(None, (node["kind"], node.get("why"))))
    outcome = (node["error"] and node["error"]["kind"]) or node["state"]
    return " · ".join(filter(None, (f"hop {node['hop']}", outcome)))
