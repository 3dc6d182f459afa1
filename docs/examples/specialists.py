"""Agents that bid for questions, so that each reaches the right agent without a router.

    mesh up -n 3 --agents docs/examples/specialists.py --detach
    mesh call answer topic=databases text="Why is this query slow?"
    python docs/examples/specialists.py       # a fourth agent joins, in a simulated mesh

Each agent says what it would charge for the question in front of it, and how sure it is. None of
them knows of the others.
"""

from collections import Counter

from mesh import Agent, Bid

QUESTIONS = [
    {"topic": "greetings", "text": "Hello?"},
    {"topic": "databases", "text": "Why is this query slow?"},
    {"topic": "networks", "text": "Why do these packets vanish?"},
    {"topic": "law", "text": "Does this contract allow that?"},
]


def answering(name: str) -> Agent:
    """Return an agent with the skill `answer`. A real one would ask its own model here."""
    agent = Agent(name)

    @agent.skill(slots=4)
    async def answer(topic: str, text: str) -> dict[str, str]:
        return {"by": name, "answer": f"What I know of {topic}"}

    return agent


def specialist(subject: str) -> Agent:
    """Return an agent that knows one subject, and abstains from all others."""
    agent = answering(subject)

    @agent.quote("answer")
    def quote(topic: str) -> Bid | None:
        return Bid(cost=1, confidence=0.95) if topic == subject else None

    return agent


cheap, dear, databases = answering("cheap"), answering("dear"), specialist("databases")


@cheap.quote("answer")
def sure_of_short_questions(text: str) -> Bid:
    return Bid(cost=0.5, confidence=0.9 if len(text) < 10 else 0.05)


@dear.quote("answer")
def sure_of_everything() -> Bid:
    return Bid(cost=5, confidence=0.9)


def shares() -> list[Counter[str]]:
    """Return who answers 20 questions before a specialist for networks joins, and afterwards."""
    from mesh.testing import LocalMesh

    hosts = {"peer-1": cheap, "peer-2": dear, "peer-3": databases, "peer-4": specialist("networks")}
    with LocalMesh(peers=4, agents=hosts, seed=1, takes=0.2) as mesh:
        mesh.kill("peer-4")
        before = Counter(each["by"] for each in mesh.client.map("answer", QUESTIONS * 5))
        mesh.restart("peer-4")
        mesh.run(3)
        return [before, Counter(each["by"] for each in mesh.client.map("answer", QUESTIONS * 5))]


if __name__ == "__main__":
    for when, counts in zip(("three agents:", "four agents: "), shares(), strict=True):
        print(when, dict(sorted(counts.items())))
