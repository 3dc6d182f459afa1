"""A workflow does under faults what it does without them.

`python -m tests.verification.differential` runs many more programs. `regressions.txt` has cases
that it has printed, one on each line, and that pass now.
"""

from pathlib import Path

import pytest
from hypothesis import HealthCheck, Phase, given, settings

from tests.verification.differential import programs
from tests.verification.differential.comparing import cases, compare, other_process
from tests.verification.differential.running import Conditions


@pytest.mark.parametrize("count", [5, pytest.param(30, marks=pytest.mark.slow)])
def test_generated_programs_have_the_same_results_and_effects_under_faults(count):
    with other_process() as process:
        # A case takes seconds, so shrinking a failure could take hours.
        @settings(
            max_examples=count, phases=[Phase.generate], suppress_health_check=list(HealthCheck)
        )
        @given(cases())
        def agree(case):
            compare(*case, process)

        agree()


def test_cases_that_once_failed_pass():
    lines = Path(__file__).with_name("regressions.txt").read_text("utf-8").splitlines()
    assert lines
    with other_process() as process:
        for line in lines:
            compare(*eval(line, {**vars(programs), "Conditions": Conditions}), process)
