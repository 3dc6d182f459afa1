"""What the commands of the README must print."""

import re

from tests.support.paths import ROOT

README = ROOT / "README.md"


def check_the_readme(printed):
    assert re.search(r"chain \w+ is done: 2 tasks, 3 written", printed)
    assert "\nadd an index: approved\n" in printed
    assert len(re.findall(r"^A  \w+\.txt$", printed, re.M)) == 4, "each patch is applied"
    assert len(re.findall(r"attempt 1 at peer-\d, by (ann|bob)$", printed, re.M)) == 4
    assert "may run other code" not in printed, "two commands may offer one skill"
    assert "A new teapot is on its way." in printed.rpartition("Send this reply?")[2]
    assert printed.count("Answer this complaint") == 1, "the model is asked once"
