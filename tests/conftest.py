"""The run's seed, and what every test relies on.

The seed is `MESH_SEED` where that is set (a number), and otherwise fixed, so that a test fails only
because of a change. `make sweep` tries fresh seeds.
"""

import gc
import os
import random
import signal
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from xdist.scheduler.loadscope import LoadScopeScheduling

from tests import tiers
from tests.support.tree import name_of
from tests.sweeps import sample_sweeps

DEFAULT_SEED = 1
SEED_LIMIT = 2**32
ONE_BY_ONE = (
    "tests/unit/simulations/",
    "tests/verification/simulation/",
    "tests/verification/applications/manual/",
    "tests/verification/properties/",
)
"""Their tests share nothing, and some are long: they fill the workers to the end."""
TOGETHER = "tests/verification/tidy/"
"""Its tests read and parse the same tree."""

if not __debug__:
    raise pytest.UsageError("the tests rest on assertions: run them without -O")

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell's background job; what tests start would inherit deafness to Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)

settings.register_profile(
    "mesh",
    deadline=None,  # a busy machine is not a bug
    derandomize=False,  # With $CI set it is the default, and the run's seed would have no effect.
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("mesh")

RUN_SEED = int(os.environ.get("MESH_SEED") or DEFAULT_SEED) % SEED_LIMIT
os.environ["MESH_SEED"] = str(RUN_SEED)  # A `LocalMesh` without a seed would draw a random one.


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier", type=int, choices=(1, 2, 3), action="append", help="see tests/tiers.py"
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """The first tier imports only the modules that it needs."""
    if config.getoption("tier", None) == [1] and collection_path.match("test_*.py"):
        return name_of(collection_path.resolve()) not in tiers.listed().first
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Hypothesis follows the run's seed unless it was given one of its own."""
    if getattr(config.option, "hypothesis_seed", None) is None:
        config.option.hypothesis_seed = str(RUN_SEED)


class _Scheduling(LoadScopeScheduling):  # type: ignore[misc]  # xdist has no types
    """A module's tests share a mesh, or what else is costly, and so a worker."""

    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith(TOGETHER):
            return TOGETHER
        return nodeid if nodeid.startswith(ONE_BY_ONE) else nodeid.split("::", 1)[0]


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> LoadScopeScheduling:
    """Instead of xdist's own groups, which pytest 9.2 ignores (pytest-xdist's issue 1386)."""
    return _Scheduling(config, log)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Runs before pytest selects tests by their markers."""
    sample_sweeps(items, RUN_SEED)
    if wanted := config.getoption("tier", None):
        items[:] = tiers.listed().select(items, wanted, RUN_SEED)


def pytest_collection_finish() -> None:
    """What was imported and collected is never garbage: no collection looks at it again."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(20_000)  # As in a peer. With the default, simulations spend 7 % collecting.


def pytest_report_header() -> str:
    """Shows how to run the same again."""
    return f"seed: {RUN_SEED} (again with MESH_SEED={RUN_SEED})"


@pytest.fixture(scope="session")
def run_seed() -> int:
    """The seed of this run."""
    return RUN_SEED


@pytest.fixture
def rng(run_seed: int, request: pytest.FixtureRequest) -> random.Random:
    """A generator of the test's own, the same in every run with this seed."""
    return random.Random(f"{run_seed}/{request.node.nodeid}")


@pytest.fixture
def readers_model(monkeypatch):
    """A server on loopback in place of the model that the swarm tutorial has its reader choose."""
    from tests.support.frameworks.scripted_model import ScriptedModel

    key = "a-key-for-tests"
    with ScriptedModel([{"value": "renew the certificate"}], key=key) as model:
        monkeypatch.setenv("MODEL", "scripted")
        monkeypatch.setenv("MODEL_URL", model.url)
        monkeypatch.setenv("MESH_SECRET_MODEL", key)
        yield model
