"""How the map of a swarm becomes boxes, cards and wires."""

import pytest

from mesh.telemetry.swarm_map import OTHER_PREFIXES, Arrow, Node, SwarmMap
from mesh.web.map_picture import picture_of, url_of


def rivals(count, tasks=0):
    agents = [Node("agent", f"a{n}", tasks=tasks, wins=tasks, skills=["s"]) for n in range(count)]
    arrows = [Arrow("prefix:in/", "triggers", agent.id, tasks) for agent in agents]
    return SwarmMap([*agents, Node("prefix", "in/", backlog=tasks, failures=tasks)], arrows)


def test_fifty_rivals_share_a_box_and_a_wire_and_do_not_overlap():
    picture = picture_of(rivals(50, tasks=2))
    _, team = picture["boxes"]
    assert [wire["tasks"] for wire in picture["wires"]] == [100]
    assert len({(card["x"], card["y"]) for card in team["cards"]}) == 50
    assert all(card["x"] + card["width"] < team["width"] for card in team["cards"])
    assert all(card["y"] + card["height"] < team["height"] for card in team["cards"])
    assert {(card["work"], card["share"]) for card in team["cards"]} == {("2 won", 0.02)}


def test_new_numbers_change_no_size():
    def sizes(tasks):
        boxes = picture_of(rivals(3, tasks))["boxes"]
        return [(box["id"], box["width"], box["height"]) for box in boxes]

    assert sizes(0) == sizes(1_000_000)


def test_details_say_how_many_neighbours_they_leave_out():
    prefix, _ = picture_of(rivals(11))["boxes"]
    assert dict(prefix["cards"][0]["facts"])["Triggers"].endswith("a7 (0) and 3 more")


@pytest.mark.parametrize(
    ("node", "url"),
    [
        ("agent:a:b&c", "/agent?name=a%3Ab%26c"),
        ("topic:orders.paid", "/topics?name=orders.paid"),
        ("prefix:a/b", "/blackboard?prefix=a%2Fb"),
        (f"prefix:{OTHER_PREFIXES}", "/blackboard"),
    ],
)
def test_a_card_leads_to_its_page(node, url):
    assert url_of(node) == url


@pytest.mark.parametrize("voter", ["agent:a0", "agent:a1"])
def test_a_vote_within_one_box_gets_a_card_and_a_wire(voter):
    swarm = rivals(2)
    swarm.arrows.append(Arrow("agent:a0", "polls", voter, 4))
    picture = picture_of(swarm)
    _, team, vote = picture["boxes"]
    (wire,) = [each for each in picture["wires"] if each["verb"] == "polls"]
    assert (wire["source"], wire["target"]) == (team["id"], vote["id"])
    assert vote["cards"][0]["work"] == "4 voters asked"
    assert vote["id"] in team["cards"][0]["near"]
    assert dict(team["cards"][0]["facts"])["Gets votes from"].count("(4)") == 1
