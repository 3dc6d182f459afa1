"""Steps that Python's versions treat differently.

`fingerprints.json` has what this module prints under each Python: under "released" with commit
cc0032d2, and under "portable" with mesh version 9. Add a new Python there, and change nothing else.
"""

import ipaddress
import json
import logging
import pathlib
import shutil

from mesh.agent.records.fingerprints import of_function


def model(*texts): ...


def fingerprints(text="teapot", **options):
    words, path = ["a", text], pathlib.Path(text)
    steps = {
        "simple": (lambda: model(f"{text}!", words[0], 4 * len(text)),),
        "in a comprehension": ([lambda word=word: model(word) for word in words][1],),
        "slice": (lambda: model(text[:4000]),),
        "comprehension": (lambda: [model(text + word) for word in words],),
        "generator": (lambda: any(word == text for word in words),),
        "standard function": (shutil.which, text),
        "standard method": (path.read_text,),
        "standard objects": (model, text, logging.Formatter(), ipaddress.ip_address("127.0.0.1")),
    }
    return {
        name: of_function(function, args, {}, fingerprints, **options)
        for name, (function, *args) in steps.items()
    }


if __name__ == "__main__":
    print(json.dumps({name: each.text for name, each in fingerprints().items()}))
