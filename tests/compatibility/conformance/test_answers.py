"""The forms in which answers are compared, frozen: what was agreed under a rule stays agreed.

``answers.json`` only grows. A rule that compares otherwise gets a name, and a column, of its own.
"""

import json
from pathlib import Path

import pytest

from protocols.voting.normalising import FOLDINGS, NUMBERS, NoAnswer, normalised, number

FROZEN = json.loads((Path(__file__).parent / "frozen/answers.json").read_text("utf-8"))


@pytest.mark.parametrize("folding", FOLDINGS)
def test_every_answer_has_the_form_that_it_had(folding):
    forms = [(row["answer"], row[folding]) for row in FROZEN["texts"]]
    assert [(answer, normalised(answer, folding).hex()) for answer, _ in forms] == forms


@pytest.mark.parametrize("folding", NUMBERS)
def test_every_number_has_the_form_that_it_had(folding):
    for row in FROZEN["numbers"]:
        if row[folding] is None:
            with pytest.raises(NoAnswer):
                number(row["answer"], folding)
        else:
            assert number(row["answer"], folding).hex() == row[folding], row["answer"]
