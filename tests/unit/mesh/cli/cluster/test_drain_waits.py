"""Waiting for a drain outlasts the moment at which the peer closes its clients' connections."""

from types import SimpleNamespace
from unittest import mock

import pytest

from mesh.cli.cluster.drain_and_remove import drained
from mesh.local.ipc.one_shot_request import NoAnswer

ENTRY = SimpleNamespace(name="anna", socket="anna.sock")
CLOSED = NoAnswer("it closed the connection", refused=True)


def test_a_peer_that_leaves_during_a_request_is_asked_again():
    answers = [{"state": "draining", "idle": True, "undecided": 0}, CLOSED, {"state": "left"}]
    with mock.patch("mesh.local.ipc.one_shot_request.ask", side_effect=answers):
        assert drained(ENTRY, 60, quiet=True) == {"state": "left"}


def test_a_peer_that_has_died_ends_the_wait(capsys):
    with (
        mock.patch("mesh.local.ipc.one_shot_request.ask", side_effect=CLOSED),
        pytest.raises(SystemExit),
    ):
        drained(ENTRY, 60, quiet=True)
    assert "anna does not answer" in capsys.readouterr().err
