"""A script as it was written for the release; prints what it got."""

import json

from mesh import Client, Edits, Refused, TaskFailed


def kind_of(call, *args, **inputs):
    try:
        return call(*args, **inputs)
    except (TaskFailed, Refused) as error:
        return [type(error).__name__, error.kind]


with Client() as client:
    handle = client.submit("shout", text="one")
    fast = client.options(timeout=20, retries=1, strategy="least_loaded", priority=3)
    keyed = client.options(key="the-same")
    texts = [{"text": str(number)} for number in range(50)]
    written = client.board.write(Edits().put("s/a", 1).increment("s/n", 2).add("s/set", "x"))
    got = {
        "handle": [handle.result(timeout=60), handle.state, handle.id == handle.outcome().task],
        "options": fast.call("shout", text="two"),
        "key": keyed.submit("shout", text="k").id == keyed.submit("shout", text="k").id,
        "map": list(client.map("shout", texts)) == [each["text"] for each in texts],
        "unordered": sorted(index for index, _ in client.map_unordered("shout", texts)),
        "failed": kind_of(client.call, "refuse", text="it"),
        "unknown": kind_of(client.call, "nobody-has-it"),
        "invalid": kind_of(client.call, "shout", text=5),
        "nested": client.call("nested", words=["a", "b"]),
        "written": type(written).__name__,
        "board": [entry.value for entry in client.board.ls("s/")],
        "changed": next(iter(client.board.watch("s/", since=""))).key,
        "strong": bool(client.board.strong.transaction(checks={"t": None}, writes={"t": 1})),
        "blob": client.blobs.get(client.blobs.put(b"bytes")).decode(),
        "decided": client.decide("say", {"question": "six times seven?"}).outcome,
        "peers": all(peer["state"] for peer in client.peers()),
        "why": client.why(handle.id)["task"] == handle.id,
    }
print(json.dumps(got))
