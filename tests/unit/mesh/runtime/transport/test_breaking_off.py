"""A connection may break at any time, whatever of it was not heard yet."""

import subprocess
import sys

import pytest

from tests.unit.mesh.runtime.transport.breaking_off import DONE


@pytest.mark.parametrize("what", ["talk-back", "flood"])
def test_a_connection_that_breaks_while_much_of_it_waits_ends_nobody(what: str) -> None:
    command = [sys.executable, "-m", "tests.unit.mesh.runtime.transport.breaking_off", what]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ran.stdout.strip() == DONE, ran.stderr


def test_strangers_who_take_the_next_routing_ids_end_nobody() -> None:
    command = [sys.executable, "-m", "tests.unit.mesh.runtime.transport.taken_routing_ids"]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ran.stdout.strip() == DONE, ran.stderr
