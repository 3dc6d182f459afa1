"""A test of specialists.py in a simulated mesh."""

import specialists


def test_a_specialist_that_joins_takes_its_questions_from_the_dear_agent():
    before, after = specialists.shares()
    assert before == {"cheap": 5, "databases": 5, "dear": 10}
    assert after == {"cheap": 5, "databases": 5, "networks": 5, "dear": 5}
