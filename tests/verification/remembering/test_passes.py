"""A pass counts until something changes that its tests have read, in whichever process."""

import os
import subprocess
import sys
import sysconfig
import time

import pytest

from tests.support.processes.commands import git, repository, sh
from tests.support.remembering import inputs, tracer
from tests.support.remembering.passes import LIFETIME_S, Passes

COMMAND, OUTCOMES = ["pytest", "area"], [3, {}, {}]
READ_IT = "open('src/kept').read()"
IN_A_CHILD = "subprocess.run([sys.executable, {}'-c', 'print(open(\"src/kept\").read())']{})"
EDIT, UNRELATED = "echo two > src/kept", "echo new > docs/page; echo new > docs/another"
COMMIT = "git -c user.name=a -c user.email=a@localhost commit --allow-empty --no-gpg-sign -m b"


@pytest.fixture
def root(tmp_path):
    root = repository(tmp_path.resolve() / "checkout")
    sh(root, "mkdir docs; echo old | tee build docs/page; echo 'VALUE = 1' > src/module.py")
    sh(root, "echo __pycache__ >> .gitignore; git add .")
    git(root, "commit", "--message=more")
    return root


def passes_of(root, machine="this machine"):
    return Passes(root.parent / "record", machine, inputs.Checkout(root), pytest.fail)


def reads_of(root, code):
    inputs.install_tracer()
    (log := root.parent / "log").write_text("")
    variables = inputs.passed_variables() | {tracer.VARIABLE: f"{root}\n{log}"}
    command = [sys.executable, "-c", f"import os, subprocess, sys\n{code}"]
    subprocess.run(command, cwd=root, env=variables, check=True, capture_output=True)
    return inputs.logged_reads(log)


def pass_with(root, code):
    passes = passes_of(root)
    passes.remember(COMMAND, reads_of(root, code), OUTCOMES)
    assert passes_of(root).find(COMMAND) == OUTCOMES


@pytest.mark.parametrize(
    ("code", "change"),
    [
        (READ_IT, EDIT),
        (READ_IT, "rm src/kept"),
        (READ_IT, "chmod +x src/kept"),
        ("os.chdir('src'); open(b'../src/kept').read()", EDIT),
        ("import src.module", "echo 'VALUE = 2' > src/module.py"),
        ("os.listdir('src')", "touch src/new"),
        ("import pathlib; list(pathlib.Path('src').rglob('*'))", "mkdir src/a; touch src/a/b"),
        ("os.path.exists('src/kept')", "rm src/kept"),
        ("import pathlib; pathlib.Path('src/new').is_file()", "touch src/new"),
        ("import pathlib; pathlib.Path('src/kept').stat().st_size", "echo longer > src/kept"),
        ("os.access('src/kept', os.X_OK)", "chmod +x src/kept"),
        ("import sqlite3; sqlite3.connect('file:src/kept?mode=ro', uri=True)", EDIT),
        ("open('build').read()", "echo again > build"),
        (f"import trio; {READ_IT}", EDIT),
        ("import shutil; shutil.copytree('src', '../copy')", EDIT),
        (f"os.wait() if os.fork() else {READ_IT}", EDIT),
        (IN_A_CHILD.format("", ""), EDIT),
        (IN_A_CHILD.format("'-I', ", ""), EDIT),
    ],
)
def test_a_pass_counts_until_what_it_has_read_changes(root, code, change):
    pass_with(root, code)
    sh(root, UNRELATED)
    sh(root, COMMIT)
    assert passes_of(root).find(COMMAND) == OUTCOMES
    sh(root, change)
    assert passes_of(root).find(COMMAND) is None


def test_asking_whether_a_file_exists_does_not_depend_on_its_content(root):
    pass_with(root, "import pathlib; os.path.isdir('src/kept'); pathlib.Path('src/kept').exists()")
    sh(root, EDIT)
    assert passes_of(root).find(COMMAND) == OUTCOMES


def test_bytecode_does_not_outlast_an_edit_that_python_would_overlook(root):
    reads_of(root, "import src.module")
    sh(root, "cp -p src/module.py ..; echo 'VALUE = 2' > src/module.py")
    sh(root, "touch -r ../module.py src/module.py")
    inputs.Checkout(root).drop_stale_bytecode()
    reads_of(root, "import src.module; assert src.module.VALUE == 2")


def test_cached_bytecode_stands_for_its_source(root):
    reads_of(root, "import src.module")
    assert list(root.glob("src/__pycache__/module.*"))
    assert [tracer.READ, "src/module.py"] in reads_of(root, "import src.module")


@pytest.mark.parametrize(
    "code",
    [
        "subprocess.run(['cat', 'src/kept'])",
        "os.system('cat src/kept')",
        "os.execvp('cat', ['cat', 'src/kept'])",
        "os.waitpid(os.posix_spawnp('cat', ['cat', 'src/kept'], os.environ), 0)",
        "os.symlink('checkout/src', os.path.abspath('../link'))",
        IN_A_CHILD.format("'-S', ", ""),
        IN_A_CHILD.format("", ", env={}"),
        "subprocess.run([sys.executable, '-c', 'import os; os.system(\"true\")'])",
    ],
)
@pytest.mark.parametrize("change", [UNRELATED, COMMIT])
def test_after_a_program_that_cannot_be_traced_any_change_counts(root, code, change):
    pass_with(root, code)
    sh(root, change)
    assert passes_of(root).find(COMMAND) is None


def test_a_pass_counts_in_another_clone_and_once_a_change_is_undone(root):
    pass_with(root, READ_IT)
    sh(root, f"git clone --quiet . ../clone; {EDIT}")
    assert passes_of(root.parent / "clone").find(COMMAND) == OUTCOMES
    git(root, "restore", "src/kept")
    assert passes_of(root).find(COMMAND) == OUTCOMES


def test_a_pass_counts_only_for_its_command_and_its_machine(root):
    pass_with(root, READ_IT)
    assert passes_of(root).find([*COMMAND, "-k", "some"]) is None
    assert passes_of(root, "another machine").find(COMMAND) is None


def test_a_pass_is_not_remembered_if_its_file_was_edited_while_it_ran(root):
    passes = passes_of(root)
    sh(root, "echo changed > src/kept")
    passes.remember(COMMAND, reads_of(root, READ_IT), OUTCOMES)
    git(root, "restore", "src/kept")
    assert passes_of(root).find(COMMAND) is None


@pytest.mark.parametrize(
    "spoil",
    [
        lambda file: file.write_text(file.read_text()[:20]),
        lambda file: os.utime(file, (0, time.time() - LIFETIME_S - 1)),
    ],
    ids=["damaged", "old"],
)
def test_a_spoilt_pass_does_not_count(root, spoil):
    pass_with(root, READ_IT)
    [file] = (root.parent / "record").iterdir()
    spoil(file)
    assert passes_of(root).find(COMMAND) is None


@pytest.mark.parametrize(
    ("change", "variables", "is_same"),
    [
        ("echo 2 > purelib/package.py", {}, False),
        ("echo 22 > stdlib/os.py", {}, False),
        ("touch programs/bwrap", {}, False),
        ("", {"MESH_SEED": "987"}, False),
        (
            "touch purelib/package.py; mkdir purelib/__pycache__; touch purelib/__pycache__/a",
            {},
            True,
        ),
        ("", {"TERM_SESSION_ID": "another"}, True),
    ],
)
def test_the_machine_is_its_interpreter_packages_programs_and_variables(
    tmp_path, monkeypatch, change, variables, is_same
):
    sh(tmp_path, "mkdir purelib stdlib programs; echo 1 | tee purelib/package.py stdlib/os.py")
    monkeypatch.setattr(sysconfig, "get_path", lambda name: str(tmp_path / name))
    monkeypatch.setenv("PATH", f"{tmp_path / 'programs'}:/bin:/usr/bin")
    before = inputs.machine_digest(tmp_path)
    sh(tmp_path, change)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    assert (inputs.machine_digest(tmp_path) == before) is is_same
