"""Uses the token in its argument to leave a refund at its question, and to get a statement."""

import json
import sys
import time

from mesh import Client

with Client(token=sys.argv[1]) as client:
    task, ends = client.submit("refund").id, time.monotonic() + 120
    while not (asked := [row["id"] for row in client.questions() if row["task"] == task]):
        assert time.monotonic() < ends, client.task(task)
        time.sleep(0.05)
    print(json.dumps([task, asked[0], client.call("statement")]))
