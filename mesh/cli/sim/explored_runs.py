"""Explores the tests of a file outside pytest: in several processes, and with an HTML report."""

import inspect
import sys
from collections.abc import Generator, Iterable, Iterator
from contextlib import redirect_stdout
from dataclasses import replace
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import Any

from mesh.packages.shared_names import admit_projects_modules
from mesh.testing.explorer.decorator import ExploredTest
from mesh.testing.explorer.plans import Plan
from mesh.testing.explorer.runs import Run
from protocols.machine import SECOND_NS
from simulations.report.page import Facts, page
from simulations.report.story import Story
from simulations.sweep import run_in_processes
from simulations.world.world import World

SETUP_HOOKS = (
    "setup_module", "setup_function", "setup_class", "setup_method", "setUp", "setUpModule",
)  # fmt: skip


@cache
def explored_in(file: Path) -> dict[str, ExploredTest | str]:
    """Imports a file as ``python -m pytest`` would, and returns its explored tests by name.

    In place of a test that only pytest can run, it has the reason.
    """
    file = file.resolve()
    root = next(folder for folder in file.parents if not (folder / "__init__.py").exists())
    sys.path[:0] = [str(root), str(Path.cwd())]
    admit_projects_modules()
    module = import_module(".".join(file.relative_to(root).with_suffix("").parts))
    if Path(module.__file__ or "").resolve() != file:
        raise ImportError(f"another module is called {module.__name__} too, so rename the file")
    return dict(_tests_of(module, "", [module]))


def _tests_of(
    holder: object, prefix: str, around: list[object]
) -> Iterator[tuple[str, ExploredTest | str]]:
    for name, each in inspect.getmembers_static(holder) if prefix else vars(holder).items():
        function = each.__func__ if isinstance(each, staticmethod | classmethod) else each
        if inspect.isclass(each) and each not in around and _is_of_tests(name, each):
            yield from _tests_of(each, f"{prefix}{name}::", [*around, each])
        elif inspect.isfunction(function) and (test := vars(function).get("explored")):
            is_method = inspect.isclass(holder) and not isinstance(each, staticmethod)
            if why := _needs_pytest(test, is_method, [*around, function]):
                yield prefix + name, why
            else:
                yield prefix + name, _of_an_instance(test, holder) if is_method else test


def _is_of_tests(name: str, kind: type) -> bool:
    return name.startswith("Test") or any(base.__name__ == "TestCase" for base in kind.__mro__)


def _needs_pytest(test: ExploredTest, is_method: bool, around: list[object]) -> str:
    """Returns what only pytest can give a test, or ""."""
    others = list(inspect.signature(test.subject.test).parameters.values())[1 + is_method :]
    if names := [each.name for each in others if each.default is each.empty]:
        return f"it takes fixtures or parameters ({', '.join(names)})"
    for each in around:
        marks = getattr(each, "pytestmark", [])
        for mark in marks if isinstance(marks, list) else [marks]:
            if mark.name in ("usefixtures", "parametrize", "skip", "skipif", "xfail"):
                return f"it is marked `{mark.name}`"
        if hook := next((name for name in SETUP_HOOKS if hasattr(each, name)), None):
            return f"it needs `{hook}`"
    return ""


def _of_an_instance(test: ExploredTest, kind: Any) -> ExploredTest:
    return replace(test, subject=replace(test.subject, test=partial(test.subject.test, kind())))


def explored_test(file: Path, name: str) -> ExploredTest:
    """Returns one of the tests that `explored_in` has found and that need no pytest."""
    test = explored_in(file)[name]
    assert isinstance(test, ExploredTest), "the others are left out"
    return test


def automatic_fixtures(file: Path) -> Path | None:
    """Returns a file with fixtures that pytest would apply to a test without being asked."""
    files = (file, *(folder / "conftest.py" for folder in file.resolve().parents))
    return next((f for f in files if f.is_file() and b"autouse=True" in f.read_bytes()), None)


def run_plans(file: Path, name: str, plans: Iterable[Plan], jobs: int) -> Generator[Run]:
    """Yields the runs of a test as they end. Close the generator to stop its processes."""
    return run_in_processes(_run, ((file, name, plan) for plan in plans), jobs)


def _run(file: Path, name: str, plan: Plan) -> Run:
    with redirect_stdout(sys.stderr):
        run = explored_test(file, name).subject.run(plan)
    if run.trouble is not None:
        run.trouble = run.trouble._replace(error=None)  # Not every error can be pickled.
    return run


def report_of(test: ExploredTest, plan: Plan, replay: str) -> str:
    """Repeats a run with a trace, and returns its HTML report."""
    traced: list[tuple[World, Story]] = []

    def watch(world: World) -> None:
        story = Story({peer.peer: peer.name for peer in world.peers}, 0)
        world.tracer = story.hear
        traced.append((world, story))

    run = test.subject.run(plan, is_whole=True, watch=watch)
    [(world, story)] = traced
    story.close()
    told = "\n".join([*(f"{each}." for each in run.causes), "", *run.story]).lstrip("\n")
    facts = Facts(
        test.name, plan.seed, world.digest, world.now / SECOND_NS, world.events,
        run.trouble.text if run.trouble else "", replay, told,
    )  # fmt: skip
    return page(facts, story)
