"""What the system tells of processes, with and without programs for it."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from mesh.runtime import process_table


@pytest.fixture
def child() -> Iterator[int]:
    """A process that waits for the end of its input."""
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as started:
        yield started.pid
        started.kill()


def test_a_paused_process_is_seen_where_no_program_is_installed(
    child: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "")
    assert not process_table.is_paused(child)
    os.kill(child, signal.SIGSTOP)
    os.waitpid(child, os.WUNTRACED)
    assert process_table.is_paused(child)


def test_without_proc_and_ps_nothing_is_known(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process_table, "HAS_PROC", False)
    monkeypatch.setenv("PATH", "")
    assert not process_table.is_paused(os.getpid())
    assert process_table.processes() == {}


def test_the_time_of_children_that_ended_is_their_parents() -> None:
    before = process_table.processes()[os.getpid()].cpu_s
    subprocess.run([sys.executable, "-c", "sum(range(3_000_000))"], check=True)
    assert process_table.processes()[os.getpid()].cpu_s > before


def test_a_process_is_counted_with_all_that_it_started() -> None:
    seen = {
        1: process_table.Usage(0, 1000, 100.0),
        10: process_table.Usage(1, 10, 1.0),
        11: process_table.Usage(10, 20, 2.0),
        12: process_table.Usage(11, 30, 3.0),
        13: process_table.Usage(1, 40, 4.0),
    }
    assert process_table.of_tree(10, seen) == process_table.Usage(0, 60, 6.0)
    assert process_table.of_tree(99, seen) == process_table.Usage(0, 0, 0.0)


def test_this_very_process_is_seen() -> None:
    mine = process_table.processes()[os.getpid()]
    assert mine.parent == os.getppid()
    assert mine.memory > 1_000_000
    assert mine.cpu_s > 0


def test_a_command_with_parentheses_is_read() -> None:
    fields = " ".join(str(number) for number in range(3, 53))
    assert process_table.of_stat(f"7 (a ) b) {fields}").parent == 4
