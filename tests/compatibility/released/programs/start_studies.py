"""Leaves chains, votes and a reservation of `studies.py` open, beside scores and search spaces."""

import json
import time

from mesh import Client


def until(holds):
    ends = time.monotonic() + 180
    while not holds():
        assert time.monotonic() < ends, client.tasks("dead", "failed")
        time.sleep(0.2)


def are_suspended():
    asked = [each for each in client.questions() if each["question"].startswith("Study")]
    return [client.task(each["task"])["state"] for each in asked] == ["waiting"] * 4


with Client() as client:
    board = client.board
    board.put("mesh/policies/briefe", {"language": "german", "text_fields": ["titel"]})
    board.put("briefe/1", {"titel": "Zwei Häuser", "status": "offen"})
    board.put("briefe/2", {"titel": "Ein Garten", "status": "Haus"})
    board.put("mesh/policies/notes", {"embedding": {"dimensions": 2, "model": "tiny"}})
    for name, vector in {"east": [1.0, 0.0], "north": [0.0, 1.0]}.items():
        board.put(f"notes/{name}", {"embedding_model": "tiny"}, embedding=vector)
    assert board.search(text="Haus", prefix="briefe/"), "the index is built"

    tasks = {}
    for language in ("de", "fr"):
        handle = client.submit("translate", to=language)
        assert handle.result() == "small"
        tasks[language] = handle.id
    client.feedback(tasks["fr"], score=0)

    chains = {
        name: board.post({f"docs/{name}": text}, budget={"tokens": tokens}, key=name).id
        for name, text, tokens in (
            ("done", "Ants forage. Bees dance", 1000),
            ("open", "Ants forage. Do bees dance?", 1000),
            ("cancelled", "Do wasps sting?", 1000),
            ("spent", "Do moths fly?", 150),
        )
    }
    assert client.chain(chains["done"]).wait(timeout=180).is_complete
    acme = client.options(principal="acme", budget={"tokens": 100_000})
    acme.call("count_words", text="An offer")
    tasks["reserved"] = acme.submit("commission").id
    board.put("read/decided", True)
    tasks["decided"] = client.submit("review", paper="decided").id
    until(are_suspended)
    tasks["voting"] = client.submit("review", paper="voting").id
    until(lambda: board.get("reading/voting") and board.get("reservations"))
print(json.dumps({"tasks": tasks, "chains": chains}))
