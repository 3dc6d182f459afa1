"""Draws a chain from left to right: an entry, the runs that it caused, and what they wrote."""

import asyncio
from urllib.parse import urlencode

from mesh.local.requests.chain_trace import CUT_SHORT, Row, parents_of
from mesh.web.viewer import ANSWER_S, Viewer
from mesh.web.widgets import box, run_url, text, tone_of
from mesh.web.wording import counted

NODES_LIMIT = 400
AGAIN_S = 3.0
NOTHING = "No stored run of a reaction or subscription has handled or written this entry."


class ChainView:
    """Takes the arguments of `AsyncClient.trace`."""

    def __init__(self, viewer: Viewer, key: str, chain: str) -> None:
        self._viewer = viewer
        self._key, self._chain = key, chain
        self._drawn: list[Row] = []
        with viewer.main:
            text(f"Trace of {key or 'a chain'}", tag="h1")
            self._summary = text(classes="muted")
            self._graph = box("card chain").props("role=group aria-label=Trace tabindex=0")
        self._graph.visible = False

    async def read(self) -> float:
        """See `viewer.Read`."""
        async with asyncio.timeout(ANSWER_S):
            nodes = await (await self._viewer.client()).trace(self._key, chain=self._chain)
        self._viewer.tell_silent({"silent": nodes.unanswered})
        hops = [node["hop"] for node in nodes if node["kind"] == "run"]
        facts = [f"{counted(len(hops), 'run')} in {counted(max(hops, default=0), 'hop')}"]
        facts += [CUT_SHORT] * nodes.is_cut_short
        facts += [f"the first {NODES_LIMIT} boxes are drawn"] * (len(nodes) > NODES_LIMIT)
        self._summary.text = "; ".join(facts) if nodes else NOTHING
        self._graph.visible = bool(nodes)
        if (shown := nodes[:NODES_LIMIT]) != self._drawn:
            self._drawn = shown
            with self._graph.clear():
                self._draw(shown)
        return AGAIN_S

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
            link.props.update({"href": _url(node), "title": f"{node['name']}: {_note(node)}"})
            if (node["kind"], node["name"]) == ("entry", self._key):
                link.props("aria-current=true")


def _note(node: Row) -> str:
    if node["kind"] != "run":
        return ": ".join(filter(None, (node["kind"], node.get("why"))))
    outcome = (node["error"] and node["error"]["kind"]) or node["state"]
    return " · ".join(filter(None, (f"hop {node['hop']}", outcome)))


def _url(node: Row) -> str:
    if node["kind"] == "entry":
        return f"/blackboard?{urlencode({'prefix': node['name']})}"
    if node["kind"] == "pending":
        return "/blackboard"
    return run_url(node["task"]) if node["kind"] == "run" else "/topics"
