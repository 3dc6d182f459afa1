"""Prints all that `store.py` left, as far as it stands still; its argument is what that printed."""

import hashlib
import json
import sys

from mesh import Client, Refused

left = json.loads(sys.argv[1])
ended = ("done", "failed", "dead", "family")

with Client() as client:
    board = client.board
    entries = {
        entry.key: [entry.type, entry.value, entry.writer, entry.updated, entry.expires]
        for entry in board.ls()
        if entry.key != "default/mark"
    }
    try:
        board.put("rates/tea", 4)
        policy = "binds nothing"
    except Refused as error:
        policy = error.kind
    seen = {
        "entries": entries,
        "mark": round(board.sense("mark")),
        "found": [found.key for found in board.search([1.0, 0.1, 0.0], k=2)],
        "policy": policy,
        "rows": list(board.sql("select count(*) as n from entries where key like 'a/%'")),
        "leader": board.strong.get("leader"),
        "lease": board.strong.lease("printer", ttl=5),
        "blob": hashlib.sha256(client.blobs.get(left["blob"])).hexdigest(),
        "tasks": {name: client.task(left["tasks"][name]) for name in ended},
        "open": sorted(
            client.task(left["tasks"][name])["state"] in ("accepted", "running", "waiting")
            for name in ("running", "waiting")
        ),
    }
print(json.dumps(seen, default=repr))  # A queue has an entry with bytes.
