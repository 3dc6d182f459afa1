"""Which changes to the files that agents have read call for a reload."""

import os
import sys
from itertools import count
from pathlib import Path

import pytest

from mesh.agent.dev.opened_files import OpenReporter
from mesh.cli.dev import data_files
from mesh.cli.dev.data_files import ECHOES_LIMIT, LATE_ECHO, DataFiles
from mesh.local.workers.dev_channel import Read


class Project:
    """A worker's hook and the command's watcher, in virtual time."""

    def __init__(self, folder):
        self.now, self.said, self._versions = 0.0, [], count(1)
        self.file = folder.resolve() / "prompt.md"
        self.files = DataFiles(folder / ".mesh", self.said.append, lambda: self.now)
        self.save()

    def _take(self, message):
        self.files.read(message) if isinstance(message, Read) else self.files.written(message.path)

    def save(self):
        self.file.write_text("x" * next(self._versions))

    def read(self, file=None):
        self.hook("open", (file or self.file, "r", os.O_RDONLY))

    def load(self, *acts, is_new_code=False):
        self.files.reloading(is_new_code=is_new_code)
        self.hook = OpenReporter(self._take)
        self.files.load_begun(self.hook)
        for act in acts:
            act()
        self.now += 0.1
        self.hook.is_loading = False
        self.files.load_ended(self.hook)

    def reloads_within(self, seconds):
        for _ in range(2 * seconds):
            self.now += 0.5
            if self.files.saved():
                return True
        return False

    def reloads_at_a_save(self):
        assert not self.reloads_within(10)
        self.save()
        return self.reloads_within(1)


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_a_file_counts_once_a_load_or_a_handler_has_read_it(project):
    project.load()
    assert not project.reloads_at_a_save()
    project.read()
    assert project.reloads_at_a_save()
    project.load(project.read)
    assert project.reloads_at_a_save()


def test_a_file_that_a_load_has_missed_counts_when_it_appears_but_not_when_it_goes(project):
    project.file.unlink()
    project.load(project.read)
    assert project.reloads_at_a_save()
    project.load(project.read)
    project.file.unlink()
    assert project.reloads_at_a_save()


@pytest.mark.parametrize(
    "event",
    [
        lambda file: ("open", (file, "a", os.O_WRONLY | os.O_APPEND)),
        lambda file: ("open", (bytes(file), None, os.O_RDWR)),
        lambda file: ("os.rename", ("draft", str(file), -1, -1)),
        lambda file: ("sqlite3.connect", (file,)),
    ],
)
def test_a_file_that_the_agent_writes_does_not_count_until_its_code_changes(project, event):
    project.load(project.read)
    project.hook(*event(project.file))
    assert not project.reloads_at_a_save()
    project.load(project.read)
    assert not project.reloads_at_a_save()
    project.load(project.read, is_new_code=True)
    assert project.reloads_at_a_save()


@pytest.mark.parametrize("is_read_by_load", [False, True])
def test_a_handler_that_reads_a_file_anew_needs_no_reload_unless_the_load_read_it(
    project, is_read_by_load
):
    project.load(*[project.read] * is_read_by_load)
    project.read()
    project.save()
    project.read()
    assert project.reloads_within(10) == is_read_by_load


def test_a_link_that_points_to_another_file_counts(project, tmp_path):
    link = tmp_path / "current.md"
    link.symlink_to(project.file)
    project.load(lambda: project.read(link))
    assert project.reloads_at_a_save()
    project.load(lambda: project.read(link))
    (tmp_path / "other.md").touch()
    link.unlink()
    link.symlink_to("other.md")
    assert project.reloads_within(1)


def test_a_write_through_another_name_is_still_the_agents_own(project, tmp_path):
    link = tmp_path / "current.md"
    link.symlink_to(project.file)
    project.load(lambda: project.read(link))
    project.hook("open", (project.file, "a", os.O_WRONLY))
    assert not project.reloads_at_a_save()


def test_a_folder_that_a_load_has_listed_counts_when_others_add_or_remove_a_file(project, tmp_path):
    def is_reloaded_after(change, name):
        assert not project.reloads_within(10)
        change(tmp_path / name)
        os.utime(tmp_path, (project.now, project.now))
        is_reloaded = project.reloads_within(1)
        if is_reloaded:
            project.load(lambda: project.hook("os.scandir", (tmp_path,)))
        return is_reloaded

    def write(file):
        project.hook("open", (file, "w", os.O_WRONLY))
        file.touch()

    project.load(lambda: project.hook("os.scandir", (tmp_path,)))
    assert not is_reloaded_after(write, "output.txt")
    assert not is_reloaded_after(Path.touch, ".prompt.md.swp")
    assert is_reloaded_after(Path.touch, "example.md")
    assert not is_reloaded_after(write, "output.txt")
    assert is_reloaded_after(Path.unlink, "example.md")


def test_the_listings_of_imports_and_of_handlers_do_not_count(project, tmp_path, monkeypatch):
    monkeypatch.setitem(sys.path_importer_cache, str(tmp_path), None)
    project.load(lambda: project.hook("os.listdir", (str(tmp_path),)))
    project.hook("os.scandir", (tmp_path,))
    (tmp_path / "notes.txt").touch()
    os.utime(tmp_path, (1, 1))
    assert not project.reloads_within(10)


def test_the_user_hears_once_of_an_edit_to_a_file_that_the_load_wrote_and_read(project):
    def write():
        project.hook("open", (project.file, "w", os.O_WRONLY))
        project.save()

    project.load(write, project.read)
    assert not project.reloads_within(10)
    write()
    assert not project.reloads_within(10)
    assert project.said == []
    for _ in range(2):
        assert not project.reloads_at_a_save()
    (said,) = project.said
    assert "prompt.md has changed" in said


def test_the_user_hears_once_that_a_file_of_the_last_load_is_gone(project):
    for acts in ([], [project.read]):
        project.save()
        project.load(project.read)
        project.load(*acts)
        project.file.unlink()
        assert not project.reloads_within(10)
        assert sum("prompt.md is gone" in each for each in project.said) == len(acts)


def test_a_subprocess_that_writes_a_file_at_every_load_causes_no_loop(project):
    for _ in range(ECHOES_LIMIT):
        project.load(project.read, project.save)
        assert project.reloads_within(10)
    for _ in range(2):
        project.load(project.read, project.save)
        assert not project.reloads_within(10)
    assert len(project.said) == 1
    assert project.reloads_at_a_save()


def test_saves_that_follow_each_load_at_once_count_for_a_while(project):
    reloads = []
    for _ in range(9):
        project.load(project.read)
        project.save()
        reloads.append(project.reloads_within(10))
    assert reloads == [True] * 8 + [False]


def test_a_save_waits_for_the_end_of_a_load(project):
    project.load(project.read)
    project.files.load_begun("slow")
    assert not project.reloads_at_a_save()
    assert not project.reloads_within(10)
    project.files.load_ended("slow")
    assert project.reloads_within(1)


def test_a_file_that_never_rests_causes_no_loop(project):
    project.load(project.read)
    reloads = 0
    for _ in range(50):
        project.save()
        if project.reloads_within(2):
            reloads += 1
            project.load(project.read)
    assert reloads <= ECHOES_LIMIT / LATE_ECHO


def test_the_files_of_the_mesh_and_odd_arguments_are_left_alone(project, tmp_path):
    project.file = tmp_path / ".mesh/mesh.json"
    project.file.parent.mkdir()
    project.load(project.read)
    for odd in (3, "a\0b", tmp_path, "/proc/self/stat"):
        project.read(odd)
    assert not project.reloads_at_a_save()


def test_too_many_files_are_reported_and_deleted_ones_make_room(project, tmp_path, monkeypatch):
    monkeypatch.setattr(data_files, "FILES_LIMIT", 1)
    project.load()
    for name in "abc":
        (tmp_path / name).touch()
        project.read(tmp_path / name)
    assert len(project.said) == 1
    (tmp_path / "a").unlink()
    assert not project.reloads_within(10)
    project.read()
    assert project.reloads_at_a_save()


@pytest.mark.parametrize(
    ("event", "rest", "is_theirs"),
    [
        ("os.remove", (-1,), True),
        ("os.rmdir", (-1,), True),
        ("os.rename", ("/elsewhere/done.md", -1, -1), True),
        ("os.remove", (7,), False),  # The name is one in the folder of that descriptor.
    ],
)
def test_what_the_agents_take_out_of_a_listed_folder_reloads_nothing(
    project, monkeypatch, event, rest, is_theirs
):
    monkeypatch.chdir(folder := project.file.parent)
    project.load(lambda: project.hook("os.scandir", (folder,)))
    assert not project.reloads_within(10)
    project.hook(event, (project.file.name, *rest))
    project.file.unlink()
    os.utime(folder, (1, 1))
    assert project.reloads_within(10) != is_theirs
