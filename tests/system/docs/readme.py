"""What the commands of the README must print."""

import re

from tests.support.paths import ROOT

README = ROOT / "README.md"


def check_the_readme(printed):
    assert re.search(r"chain \w+ is done: 2 tasks, 3 written", printed)
    assert "\nadd an index: approved\n" in printed
    assert re.search(r"^paris .* alive .* judge@1", printed, re.M), "the second host has joined"
    assert re.search(r"^PEERS +SECONDS FOR TEN VERDICTS\n4 +0\.\d+.*\n16 +0\.\d+", printed, re.M)
    assert re.search(r"^\w+ Add the prices\n\w+ Write the menu\n\w+ Begin$", printed, re.M)
    assert "A new teapot is on its way." in printed.rpartition("Send this?")[2]
    assert printed.count("Answer this complaint") == 1, "the model is asked once"
