"""Runs the commands of a JSON list, and prints the status, output and errors of each.

Each gets its own process, which is forked after the imports, because those take most of the time.
"""

import json
import os
import sys
import tempfile

import mesh.cli.app
import mesh.client

results = []
for words in json.loads(sys.argv[1]):
    with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as err:
        if not (child := os.fork()):
            os.dup2(out.fileno(), 1)
            os.dup2(err.fileno(), 2)
            sys.argv = ["mesh", *words, "--json"]
            sys.exit(mesh.cli.main())
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        out.seek(0)
        err.seek(0)
        results.append([status, out.read(), err.read()])
print(json.dumps(results))
