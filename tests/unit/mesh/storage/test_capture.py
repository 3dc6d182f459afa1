"""A capture holds a state as it was, whatever happens to the state or to the child afterwards."""

import contextlib
import os
import socket
from unittest import mock

import psutil
import pytest

from mesh.storage.capture import ON_THE_SPOT_BYTES, Capture, CaptureFailed

LARGE = [bytes([number]) * ON_THE_SPOT_BYTES for number in range(8)]


def pieces_of(state):
    def serialise(write):
        for piece in state:
            write(piece)

    return serialise


def everything(capture):
    with contextlib.closing(capture):
        return b"".join(iter(lambda: capture.read(700_000), b""))


@contextlib.contextmanager
def forked_child():
    """Yield a large capture that nobody has read yet, and its child process."""
    before = set(psutil.Process().children())
    with contextlib.closing(Capture(pieces_of(LARGE))) as capture:
        (child,) = set(psutil.Process().children()) - before
        yield capture, child


@pytest.mark.parametrize(
    ("pieces", "is_forked"), [([], False), ([b"a", b"b"], False), (LARGE, True)]
)
def test_later_changes_are_not_in_a_capture(pieces, is_forked):
    state = list(pieces)
    capture = Capture(pieces_of(state))
    state[:] = [b"later"]
    assert (capture.is_forked, everything(capture)) == (is_forked, b"".join(pieces))


def test_a_small_state_can_be_left_untouched_in_this_process():
    touched = []

    def serialise(write):
        touched.append(True)
        write(b"small")

    assert everything(Capture(serialise, forks_small=True)) == b"small"
    assert not touched


def test_a_state_is_serialised_on_the_spot_if_the_fork_fails():
    with mock.patch.object(os, "fork", side_effect=OSError("out of memory")):
        capture = Capture(pieces_of(LARGE))
    assert everything(capture) == b"".join(LARGE)


def test_the_bytes_of_a_killed_child_are_not_taken_for_the_whole():
    with forked_child() as (capture, child):
        capture.read(1)
        child.kill()
        with pytest.raises(CaptureFailed):
            everything(capture)


def test_the_bytes_of_a_child_that_raises_are_not_taken_for_the_whole():
    with pytest.raises(CaptureFailed):
        everything(Capture(pieces_of([*LARGE, None])))


def test_the_child_holds_none_of_the_peers_descriptors_and_ends_with_its_capture():
    with socket.socket(), forked_child() as (capture, child):
        capture.read(1)
        assert child.num_fds() == 1
    assert not child.is_running()
