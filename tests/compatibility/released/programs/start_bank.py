"""Leaves tokens, actors, a topic and runs of `bank.py` half-way, and prints what names them."""

import json
import time
from pathlib import Path

from mesh import Client

with Client() as client:
    tokens = {
        name: client.tokens.create(name, skills=["purchase"], rate="600/min").token
        for name in ("ada", "bob", "revoked")
    }
    client.tokens.revoke(tokens["revoked"])
    with Client(token=tokens["ada"]) as ada:
        tasks = {
            name: ada.options(key=name).submit("purchase", log=str(Path(name).resolve())).id
            for name in ("bought", "undone")
        }
    client.send(tasks["bought"], "note", "unread")
    tasks["statement"] = client.submit("statement").id

    # One delivery holds the actor. Another event and a call wait behind it.
    client.call("deposit", owner="ada", amount=1)
    client.publish("paid", {"owner": "ada", "amount": 2, "is_held": True}, key="ada", id="held")
    client.publish("paid", {"owner": "ada", "amount": 4}, key="ada", id="behind")

    def states():
        asked = [each for each in client.questions() if "Continue" not in each["question"]]
        return [client.task(each["task"])["state"] for each in asked]

    while states() != ["waiting"] * 4:
        time.sleep(0.1)
    tasks["queued"] = client.submit("deposit", owner="ada", amount=3).id
print(json.dumps({"tasks": tasks, "tokens": tokens}))
