"""Turns the map of a swarm into the cards and wires that `assets/swarm_map.js` draws.

Agents with the same skills are rivals, and share one box. Its wires stand for all their arrows, so
fifty bidders need no more wires than one. The browser places the boxes. Their sizes depend only on
names, so that new numbers never move anything. A wire cannot end in its own box, so a vote that is
held and answered within one box is drawn as a card beside it.

The layout is dagre's layered one, because work flows in one direction, and the same graph always
gives the same picture. The force layout of ECharts has neither property. NiceGUI ships dagre only
inside Mermaid, so Mermaid lays out numbered rectangles, and `mesh/web/assets/swarm_map.js` draws
links in their places. Users' text never reaches Mermaid, and new figures change texts without a new
layout. The layout reads positions from Mermaid's SVG, which a new NiceGUI could change; the browser
tests would then fail.
"""

import math
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlencode

from mesh.definitions.quantities import usd_text
from mesh.telemetry.swarm_map import OTHER_PREFIXES, Arrow, Node, SwarmMap
from mesh.web.wording import amounts, counted, line

Part = dict[str, Any]
HEIGHTS = {"agent": 64, "prefix": 54, "topic": 54, "vote": 54}
WIDTHS = {"agent": (128, 240), "prefix": (108, 240), "topic": (116, 240), "vote": (136, 136)}
"""The least and the greatest width of a card, in pixels."""
CHARACTER, MARGINS, GAP, HEADING = 7, 46, 6, 26
COLUMN_LIMIT = 10
"""The most cards in a column of a box. It is high, because a map runs out of width sooner than of
height."""
NAMED_LIMIT = 8
"""How many arrows of one kind the details of a card name."""
ROLES = {
    ("triggers", "source"): "Triggers", ("triggers", "target"): "Reacts to",
    ("writes", "source"): "Writes to", ("writes", "target"): "Written by",
    ("publishes", "source"): "Publishes to", ("publishes", "target"): "Published by",
    ("calls", "source"): "Calls", ("calls", "target"): "Called by",
    ("polls", "source"): "Gets votes from", ("polls", "target"): "Votes for",
}  # fmt: skip
"""The label for the other end of an arrow, by the arrow's verb and by the end at which the node
is."""


def url_of(node_id: str) -> str:
    """Return the address of the page about an agent, a prefix or a topic."""
    kind, _, name = node_id.partition(":")
    if kind == "prefix":
        return "/blackboard" + f"?{urlencode({'prefix': name})}" * (name != OTHER_PREFIXES)
    return {"agent": "/agent?", "topic": "/topics?"}[kind] + urlencode({"name": name})


def name_of(node_id: str) -> str:
    """Return the display name of a node."""
    return "other prefixes" if node_id == f"prefix:{OTHER_PREFIXES}" else node_id.partition(":")[2]


def cost_of(node: Node) -> str:
    """Return a node's dollars and tokens, or "" if it has spent neither."""
    return " · ".join(
        filter(None, (usd_text(node.usd) if node.usd else "", amounts({"tokens": node.tokens})))
    )


def tasks_along(arrow: Arrow) -> str:
    """Return how many tasks have followed an arrow."""
    if arrow.is_lower_bound:
        return f"at least {arrow.tasks:,}" if arrow.tasks else "not counted"
    return f"{arrow.tasks:,}"


def neighbours_of(node_id: str, arrows: Iterable[Arrow]) -> list[tuple[str, str, Arrow]]:
    """Return the role and the id of the other end of each of a node's arrows, incoming first."""
    own = [arrow for arrow in arrows if node_id in (arrow.source, arrow.target)]
    return [
        *((ROLES[it.verb, "target"], it.source, it) for it in own if it.target == node_id),
        *((ROLES[it.verb, "source"], it.target, it) for it in own if it.source == node_id),
    ]


def picture_of(swarm: SwarmMap) -> Part:
    """Return the boxes with their cards, and the wires between boxes."""
    teams: dict[str, list[Node]] = {}
    for node in swarm.nodes:
        is_hosted = node.kind == "agent" and node.skills
        teams.setdefault(f"team:{node.skills}" if is_hosted else node.id, []).append(node)
    box_of = {node.id: key for key, nodes in teams.items() for node in nodes}
    wires: dict[tuple[str, str], list[Arrow]] = {}
    touching: dict[str, list[Arrow]] = {node.id: [] for node in swarm.nodes}
    votes: dict[str, list[Arrow]] = {}
    for arrow in swarm.arrows:
        for end in {arrow.source, arrow.target}:
            touching[end].append(arrow)
        if box_of[arrow.source] != box_of[arrow.target]:
            wires.setdefault((box_of[arrow.source], box_of[arrow.target]), []).append(arrow)
        elif arrow.verb == "polls":
            votes.setdefault(box_of[arrow.source], []).append(arrow)
    boxes = {key: _box(key, nodes, touching) for key, nodes in sorted(teams.items())}
    drawn = [_wire(*ends, arrows) for ends, arrows in sorted(wires.items())]
    for key, arrows in sorted(votes.items()):
        vote = f"vote:{key}"
        boxes[vote], wire = _vote_box(vote, arrows), _wire(key, vote, arrows)
        for card in boxes[key]["cards"]:
            card["near"] += [vote] * (card["id"] in wire["ends"])
        drawn.append(wire | {"ends": [*wire["ends"], vote]})
    return {"boxes": list(boxes.values()), "wires": drawn}


def _vote_box(key: str, arrows: list[Arrow]) -> Part:
    askers, voters = {it.source for it in arrows}, {it.target for it in arrows}
    size = {"width": WIDTHS["vote"][0], "height": HEIGHTS["vote"]}
    card = {
        "id": key,
        "kind": "vote",
        "name": "vote",
        "href": "/decisions",
        "work": f"{counted(sum(arrow.tasks for arrow in arrows), 'voter')} asked",
        "skills": [],
        "facts": [
            ("Held by", line(", ".join(sorted(map(name_of, askers))))),
            ("Voters run", line(", ".join(sorted(map(name_of, voters))))),
        ],
        "near": sorted(askers | voters),
        "x": 0,
        "y": 0,
    }
    return {"id": key, "title": "", "backlog": "", **size, "cards": [card | size]}


def _wire(source: str, target: str, arrows: list[Arrow]) -> Part:
    return {
        "id": f"{source}\n{target}",
        "source": source,
        "target": target,
        "verb": arrows[0].verb,
        "tasks": sum(arrow.tasks for arrow in arrows),
        "latest": max(arrow.latest for arrow in arrows),
        "ends": sorted({end for arrow in arrows for end in (arrow.source, arrow.target)}),
    }


def _box(key: str, nodes: list[Node], touching: dict[str, list[Arrow]]) -> Part:
    least, most = WIDTHS[nodes[0].kind]
    longest = max(len(name_of(node.id)) for node in nodes)
    width = min(most, max(least, MARGINS + CHARACTER * longest))
    height, is_team = HEIGHTS[nodes[0].kind], len(nodes) > 1
    columns = math.ceil(len(nodes) / COLUMN_LIMIT)
    rows = math.ceil(len(nodes) / columns)
    edge, top = (GAP, HEADING) if is_team else (0, 0)
    total = sum(node.tasks for node in nodes)
    cards = [
        {
            **_card(node, touching[node.id]),
            "x": edge + (at // rows) * (width + GAP),
            "y": top + (at % rows) * (height + GAP),
            "width": width,
            "height": height,
            "share": round(node.tasks / total, 3) if is_team and total else None,
        }
        for at, node in enumerate(nodes)
    ]
    waits = "queued" if nodes[0].kind == "agent" else "pending"
    return {
        "id": key,
        "title": line(", ".join(nodes[0].skills)) if is_team else "",
        "backlog": f"{nodes[0].backlog:,} {waits}" if nodes[0].backlog else "",
        "width": 2 * edge + columns * (width + GAP) - GAP,
        "height": top + edge + rows * (height + GAP) - GAP,
        "cards": cards,
    }


def _card(node: Node, arrows: list[Arrow]) -> Part:
    if node.kind == "agent":
        is_all_won = node.wins == node.tasks
        work = f"{node.tasks:,} won" if is_all_won else counted(node.tasks, "task")
    else:
        is_heard = any(arrow.source == node.id for arrow in arrows) or node.tasks or node.trouble
        unheard = "no reaction" if node.kind == "prefix" else "no subscriber"
        work = counted(node.tasks, "run") if is_heard else unheard
    cost = amounts({"usd": node.usd}) or amounts({"tokens": node.tokens})
    return {
        "id": node.id,
        "kind": node.kind,
        "name": name_of(node.id),
        "href": url_of(node.id),
        "work": work,
        "failed": f"{node.failures:,} failed" if node.failures else "",
        "cost": cost if node.kind == "agent" else "",
        "running": node.running,
        "skills": node.skills,
        "trouble": line(node.trouble),
        "facts": _facts(node, arrows),
        "near": sorted({end for arrow in arrows for end in (arrow.source, arrow.target)}),
    }


def _facts(node: Node, arrows: list[Arrow]) -> list[tuple[str, str]]:
    if node.kind == "agent":
        facts = {
            "Skills": line(", ".join(node.skills)),
            "Hosts": counted(len(node.hosts), "peer"),
            "Now": f"{node.running:,} running, {node.backlog:,} queued",
            "Tasks": f"{node.tasks:,}",
            "Won by a bid": "" if node.wins is None else f"{node.wins:,}",
            "Failed attempts": f"{node.failures:,}",
        }
    else:
        facts = {
            "Pending now": f"{node.backlog:,}",
            "Waiting": line("; ".join(node.waits)),
            "Runs": f"{node.tasks:,}",
            "Failed runs": f"{node.failures:,}",
        }
    facts["Spent"] = cost_of(node)
    by_role: dict[str, list[str]] = {}
    for role, other, arrow in sorted(neighbours_of(node.id, arrows), key=lambda it: -it[2].tasks):
        by_role.setdefault(role, []).append(f"{name_of(other)} ({tasks_along(arrow)})")
    for role in (each for each in ROLES.values() if each in by_role):
        more = len(by_role[role]) - NAMED_LIMIT
        facts[role] = ", ".join(by_role[role][:NAMED_LIMIT]) + f" and {more:,} more" * (more > 0)
    return [(name, value) for name, value in facts.items() if value]
