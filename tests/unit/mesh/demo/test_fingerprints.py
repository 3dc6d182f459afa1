"""Findings are known again by the text that they stand in."""

import pytest

from mesh.demo.analysers import scan_lint, scan_security
from mesh.demo.fingerprints import line_hashes
from mesh.demo.sarif import sarif
from tests.unit.mesh.demo.trees import SHELL


def hashes(text):
    return list(line_hashes(text, set(range(1, 100))).values())


@pytest.mark.parametrize(
    ("text", "told"),
    [  # as GitHub's own tests have them
        ("", ["c129715d7a2bc9a3:1"]),
        (" a\nb\n  \t\tc\n d", ["271789c17abda88f:1", "54703d4cd895b18:1", "180aee12dab6264:1",
                               "a23a3dc5e078b07b:1"]),
        (" hello; \t\nworld!!!\n\n\n  \t\tGreetings\n End\n",
         ["e9496ae3ebfced30:1", "fb7c023a8b9ccb3f:1", "ce8ba1a563dcdaca:1", "e20e36e16fcb0cc8:1",
          "b3edc88f2938467e:1", "c8e28b0b4002a3a0:1", "c129715d7a2bc9a3:1"]),
    ],
)  # fmt: skip
def test_line_hashes_equal_those_that_code_hosts_compute(text, told):
    assert hashes(text) == told


def test_equal_lines_are_numbered():
    found = hashes("Lorem ipsum dolor sit amet.\n" * 10)
    assert found[:6] == [f"a7f2ff13bc495cf2:{number}" for number in range(1, 7)]


def prints(folder):
    found = [*scan_security(folder, "a.py").findings, *scan_lint(folder, "a.py").findings]
    log = sarif(found, [], [], folder)
    results = [result for run in log["runs"] for result in run["results"]]
    return {(each["ruleId"], str(each["partialFingerprints"])) for each in results}


def test_a_finding_is_the_same_one_after_lines_were_inserted_above_it(tmp_path):
    (tmp_path / "a.py").write_text(SHELL)
    before = prints(tmp_path)
    assert ("B602", "{}") not in before
    (tmp_path / "a.py").write_text(f"import os\n\nos.abort()\n\n{SHELL}")
    assert before <= prints(tmp_path)


def test_columns_count_characters(tmp_path):
    line = 'NAME = "é網🕸"; import subprocess; subprocess.call(NAME, shell=True)\n'
    (tmp_path / "a.py").write_text(line)
    found = [*scan_security(tmp_path, "a.py").findings, *scan_lint(tmp_path, "a.py").findings]
    columns = {each.column for each in found if each.kind == "security-602"}
    assert columns == {line.index("subprocess.call") + 1}
