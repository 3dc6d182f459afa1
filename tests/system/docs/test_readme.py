"""The README's examples do on real peers what it says, although a peer is killed."""

import pytest

from tests.support.pages import run
from tests.system.docs.readme import README, check_the_readme


@pytest.mark.processes
def test_the_examples_of_the_readme_give_their_results():
    check_the_readme(run(README))
