"""Reads `crew.toml` and the options of the command line.

Settings come from the user's checkout when a command starts. They never come from a change, from
the branch or from the mesh, because they contain shell lines.
"""

import difflib
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Annotated, Any, Literal, TypeVar

import msgspec

from mesh.crew.errors import CrewError
from mesh.crew.records import digest
from mesh.external_programs.known_agents import KNOWN_AGENTS
from mesh.external_programs.sandbox.access import Access
from mesh.local.parsing.durations import checked_seconds, not_a_flag
from mesh.local.parsing.texts import parse_toml, read_at_most

FILE = "crew.toml"
NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,31}")
"""The name of an agent or of a lent machine."""
PROTECTED = (
    FILE, ".github", ".gitlab", ".gitlab-ci.yml", ".circleci", ".buildkite", ".ci", ".forgejo",
    ".gitea", ".woodpecker*", ".drone.yml", ".travis.yml", "azure-pipelines.yml",
    "bitbucket-pipelines.yml", "Jenkinsfile",
)  # fmt: skip
TESTS = (
    "test", "tests", "spec", "specs", "__tests__", "testdata", "__snapshots__", "test_*", "test.*",
    "tests.*", "*_test.*", "*_tests.*", "*.test.*", "*_spec.*", "*.spec.*",
)  # fmt: skip
TEST_RUNNERS = (
    "conftest.py", "pytest.ini", ".pytest.ini", "pytest.toml", "tox.ini", "noxfile.py", "setup.cfg",
    "pyproject.toml", "Makefile", "GNUmakefile", "justfile", "Taskfile.yml", "package.json",
    "jest.config.*", "vitest.config.*", "vite.config.*", ".mocharc*", "playwright.config.*",
    "Cargo.toml", "pom.xml", "build.gradle*", "CMakeLists.txt", "Rakefile", ".rspec",
    "spec_helper.rb", "test_helper.*", "phpunit.xml*",
)  # fmt: skip
"""The files that decide which tests run, so that even a new one can switch others off."""
_SCRIPT = re.compile(
    r"\b(?:(?:ba|da|z)?sh|python[\d.]*|node|ruby|perl|php)\s+(?:-[^cm\s]\S*\s+)*([\w./-]+\.\w+)"
    r"|(?:^|[;&|(\n])\s*(?:\w+=\S*\s+)*([\w.-]+/[\w./-]+)"
)
"""A file that a shell line runs, through an interpreter or by its path."""
REVIEWERS_LIMIT, RETRIES_LIMIT = 8, 25
_LISTS = ("copy", "protected", "test_files", "reviewers", "trusted")
_RULES = ("vote", "trusted", "protected", "test_files", "test")
_SHARED = ("folder", "item_test", "setup", "prompt", "rounds", "separate", "budget", "refresh")

StructT = TypeVar("StructT", bound=msgspec.Struct)
Amount = Annotated[float, msgspec.Meta(gt=0, le=1e12)]


class AgentSettings(msgspec.Struct, frozen=True):
    """One table ``[agents.NAME]``. What is None is left to the known agent, or to the default.

    Attributes:
        agent: The known agent that it is, unless it has a `command`.
        args: What is added to that agent's command.
        slots: How many items it works on at once. With 0, it only reviews.
    """

    command: list[str] | None = None
    agent: str = ""
    args: list[str] = []
    slots: Annotated[int, msgspec.Meta(ge=0, le=256)] = 1
    bid: dict[str, Any] = {}
    timeout: float | None = None
    retries: Annotated[int, msgspec.Meta(ge=0, le=RETRIES_LIMIT)] = 2
    model: str | None = None
    prices: list[float] | None = None
    reserve: dict[str, Amount] | None = None
    env: dict[str, str] | None = None
    output: str | None = None
    result: str | None = None
    error: str | None = None
    cost: str | None = None
    tokens: str | None = None
    limit_status: int | None = None
    later: float | None = None
    grace: float | None = None


class Settings(msgspec.Struct, frozen=True):
    """A crew's settings. docs/reference/crew.md explains each.

    Attributes:
        backlog: The backlog's name. This and the next two are not in the file.
        folder: Where agents and shell lines run, from the top of a checkout.
        workers: The names of the agents that work on this machine.
        sandbox: What the sandbox of the tests and of known agents has, or None if there is none.
        confines_all: Whether the user's own commands are in it too. This is not in the file.
        waives_sandbox: Whether ``--no-sandbox`` was passed.
    """

    backlog: str = ""
    folder: str = "."
    workers: list[str] = []
    items: Literal["", "##", "###", "checkboxes"] = ""
    refresh: str = ""
    branch: str = ""
    base: str | None = None
    test: str = ""
    item_test: str = ""
    test_slots: Annotated[int, msgspec.Meta(ge=1, le=64)] = 1
    setup: str = ""
    copy: list[str] = []
    prompt: str = ""
    protected: list[str] = msgspec.field(default_factory=lambda: list(PROTECTED))
    test_files: list[str] = msgspec.field(default_factory=lambda: [*TESTS, *TEST_RUNNERS])
    hooks: bool = True
    sign_off: bool = False
    rounds: Annotated[int, msgspec.Meta(ge=1, le=20)] = 3
    reviewers: Annotated[list[str], msgspec.Meta(max_length=REVIEWERS_LIMIT)] = []
    vote: bool = False
    separate: bool = False
    publish: str = ""
    notify: str = ""
    trusted: list[str] = []
    budget: dict[str, Amount] = msgspec.field(default_factory=lambda: {"usd": 100.0})
    timeout: float = 1800.0
    sandbox: Access | None = None
    confines_all: bool = False
    waives_sandbox: bool = False
    agents: dict[str, AgentSettings] = {}

    @property
    def tests(self) -> list[str]:
        """The shell lines that have to pass."""
        return [line for line in (self.test, self.item_test) if line]

    @property
    def tests_digest(self) -> str:
        """A digest of the settings on which the result of a test depends."""
        return digest(self.folder, self.test, self.item_test, self.setup, *self.copy)

    @property
    def checks_digest(self) -> str:
        """A digest of the settings on which the checks of a change depend."""
        return digest(self.folder, self.test, *self.protected, "", *self.test_files)

    @property
    def guarded_files(self) -> list[str]:
        """Globs for the `test_files` and for the scripts that `test` runs, unless that is off."""
        paths = [PurePosixPath("".join(found)) for found in _SCRIPT.findall(self.test)]
        inside = [it for it in paths if not it.is_absolute()]
        scripts = ["/".join(["**", *(each for each in it.parts if each != "..")]) for it in inside]
        return [*self.test_files, *scripts] if self.test_files else []

    @property
    def has_known_worker(self) -> bool:
        """Whether a known agent writes changes on this machine."""
        return any(self.agents[name].agent for name in self.workers)

    @property
    def judges(self) -> list[str]:
        """The agents that may decide on a change to the tests, if there are no reviewers."""
        return [] if self.reviewers else [name for name, it in self.agents.items() if it.agent]

    @property
    def rules(self) -> dict[str, Any]:
        """The settings on which the hosts of one crew must agree."""
        present = {"reviewers": bool(self.reviewers), "has_refresh": bool(self.refresh)}
        return {name: getattr(self, name) for name in _RULES} | present

    @property
    def shared(self) -> dict[str, Any]:
        """The other settings on which they should agree."""
        return {name: getattr(self, name) for name in _SHARED}


def read_settings(
    top: Path,
    here: Path,
    backlog: str,
    agents: Sequence[str],
    test: str | None,
    sandbox: bool | None = None,
) -> Settings:
    """Return the settings for a folder of a checkout, with ``--agent`` and the other options.

    A shell line runs in the folder in which it was written, which is that of the nearest file, or
    for an option the current one.

    Raises:
        CrewError: The file cannot be read, or something in it or in the options is not valid.
    """
    above = (it for it in (here, *here.parents) if it.is_relative_to(top))
    home = next((it for it in above if (it / FILE).exists()), here)
    try:
        settings = _from_file(home / FILE)
    except OSError as error:
        raise CrewError(f"cannot read {home / FILE}: {error.strerror}") from None
    except (TypeError, ValueError) as error:
        raise CrewError(f"{home / FILE}: {error}") from None
    if test and home != here:
        test = f"cd {shlex.quote(f'./{here.relative_to(home)}')} || exit; {test}"
    folder = home.relative_to(top)

    def from_top(globs: list[str]) -> list[str]:
        nested = [it for it in globs if "/" in it.rstrip("/") and home != top]
        return [*globs, *(f"{folder}/{it.lstrip('/')}" for it in nested)]

    known = dict(settings.agents)
    workers = [_agent_given(each, known) for each in agents] or list(known)
    for name in settings.reviewers:
        if name not in known and name not in KNOWN_AGENTS:
            raise CrewError(f"{FILE}: there is no reviewer {_among(name, [*known, *KNOWN_AGENTS])}")
        known.setdefault(name, AgentSettings(agent=name))
    confines_all = settings.sandbox is not None if sandbox is None else sandbox
    has_known = any(known[name].agent for name in (*workers, *settings.reviewers))
    access = settings.sandbox or Access()
    try:
        confined = access.at(home) if confines_all or (has_known and sandbox is None) else None
    except ValueError as error:
        raise CrewError(f"[sandbox] in {home / FILE}: {error}") from None
    return msgspec.structs.replace(
        settings,
        sandbox=confined,
        confines_all=confines_all,
        waives_sandbox=sandbox is False,
        backlog=backlog,
        folder=str(folder),
        protected=from_top(settings.protected),
        test_files=from_top(settings.test_files),
        workers=[name for name in dict.fromkeys(workers) if known[name].slots],
        branch=settings.branch.removeprefix("refs/heads/") or f"crew/{backlog}",
        test=(settings.test if test is None else test).strip(),
        agents={name: known[name] for name in (*workers, *settings.reviewers)},
    )


def _from_file(path: Path) -> Settings:
    if not path.exists():
        return Settings()
    with path.open("rb") as file:
        data = parse_toml(read_at_most(file))
    derived = {"backlog", "folder", "workers", "confines_all", "waives_sandbox"}
    table = _keys(data, set(Settings.__struct_fields__) - derived, "")
    table |= {name: [table[name]] for name in _LISTS if isinstance(table.get(name), str)}
    if "budget" in table:
        table["budget"] = _amounts("budget", table["budget"])
    if "sandbox" in table:
        table["sandbox"] = _sandbox(table["sandbox"])
    agents = table.pop("agents", {})
    if not (isinstance(agents, dict) and all(isinstance(it, dict) for it in agents.values())):
        raise ValueError("give each agent a table, such as [agents.codex], or use --agent")
    if table.get("base") is False:
        table["base"] = ""
    if table.get("items", "##") not in ("##", "###", "checkboxes"):
        raise ValueError('`items` has to be "##", "###" or "checkboxes"')
    settings = _converted(table, Settings, "")
    if settings.vote and not settings.reviewers:
        raise ValueError('`vote` needs this host\'s `reviewers`, such as reviewers = ["claude"]')
    return msgspec.structs.replace(
        settings,
        protected=_globs("protected", settings.protected),
        test_files=_globs("test_files", settings.test_files),
        agents={name: _agent(name, each) for name, each in agents.items()},
    )


def _sandbox(given: Any) -> dict[str, Any]:
    if not isinstance(given, dict):
        raise ValueError("`sandbox` is a table, [sandbox]. To do without it, pass --no-sandbox")
    table = _keys(given, Access.__struct_fields__, " in [sandbox]")
    return {name: [it] if isinstance(it, str) else it for name, it in table.items()}


def _globs(name: str, globs: Sequence[str]) -> list[str]:
    if not all(glob.strip("/ ") and ".." not in glob.split("/") for glob in globs):
        raise ValueError(f"each glob of `{name}` has to name paths inside the repository")
    return [glob.removeprefix(".") if glob[:2] == "./" else glob for glob in globs]


def _agent(name: str, given: Mapping[str, Any]) -> AgentSettings:
    place = f" in [agents.{name}]"
    if not NAME.fullmatch(name):
        raise ValueError(f"{name!r} cannot name an agent: use up to 32 letters, digits, - and _")
    table = _keys(given, AgentSettings.__struct_fields__, place)
    for key in ("command", "args"):
        if isinstance(table.get(key), str):
            table[key] = shlex.split(table[key])
    if "reserve" in table:
        table["reserve"] = _amounts("reserve", table["reserve"])
    if "bid" in table:
        table["bid"] = _fields("bid", table["bid"], "cost")
    if "command" in table and "agent" in table:
        raise ValueError(f"give either `command` or `agent`{place}, not both")
    if "args" in table and "command" in table:
        raise ValueError(f"`args`{place} is for a known agent: add them to its `command`")
    if "command" not in table:
        table["agent"] = str(table.get("agent", name)).lower()
        if table["agent"] not in KNOWN_AGENTS:
            raise ValueError(
                f"[agents.{name}] needs a `command`, or one of {', '.join(KNOWN_AGENTS)} as `agent`"
            )
    agent = _converted(table, AgentSettings, place)
    if agent.args and not agent.args[0].startswith("-"):
        raise ValueError(f"`args`{place} has to begin with an option, and not {agent.args[0]!r}")
    return agent


def _agent_given(text: str, known: dict[str, AgentSettings]) -> str:
    """Return the name of the agent that ``--agent`` stands for, which is added if it is new."""
    if text in known:
        return text
    if text.lower() in KNOWN_AGENTS:
        known.setdefault(text.lower(), AgentSettings(agent=text.lower()))
        return text.lower()
    try:
        words = shlex.split(text)
    except ValueError as error:
        raise CrewError(f"--agent {text!r} cannot be read as a command: {error}") from None
    if len(words) < 2 and "/" not in text:
        raise CrewError(
            f"there is no agent {_among(text, [*known, *KNOWN_AGENTS])}. For a program of your "
            f"own, give its path or its whole command, as in --agent ./{text or 'coder'}"
        )
    # A path means what it means in the shell, although the command runs in a clone.
    words[0] = str(Path(words[0]).absolute()) if "/" in words[0] else words[0]
    stem = re.sub("[^A-Za-z0-9]+", "-", Path(words[0]).stem).strip("-")[:28] or "agent"
    names = (stem if number == 1 else f"{stem}-{number}" for number in range(1, len(known) + 2))
    name = next(each for each in names if each not in known)
    known[name] = AgentSettings(command=words)
    return name


def _keys(table: Mapping[str, Any], allowed: Iterable[str], place: str) -> dict[str, Any]:
    """Return a table whose keys are in lower case, and whose durations are seconds."""
    found: dict[str, Any] = {}
    for written, value in table.items():
        key = written.strip().lower().replace("-", "_")
        if key not in allowed:
            advice = ""
            if place and key in Settings.__struct_fields__:
                advice = ". A setting for the whole crew has to stand above the first table"
            raise ValueError(f"there is no setting {_among(written, allowed, place)}{advice}")
        if key in found:
            raise ValueError(f"`{key}` is set twice{place}")
        if key in ("timeout", "later", "grace"):
            value = checked_seconds(key, not_a_flag(key, value))
        found[key] = value
    return found


def _converted(table: Mapping[str, Any], kind: type[StructT], place: str) -> StructT:
    try:
        return msgspec.convert(table, kind)
    except msgspec.ValidationError as error:
        why, _, key = str(error).partition(" - at `$.")
        raise ValueError(f"`{key.rstrip('`')}`{place} is not valid: {why}") from None


def _fields(name: str, given: Any, usual: str) -> dict[str, Any]:
    """Return a table that may be written as a number, or as `mesh offer` takes it."""
    if isinstance(given, dict):
        return {key.lower(): value for key, value in given.items()}
    found: dict[str, Any] = {}
    for word in str(given).split(","):
        key, _, value = word.strip().rpartition("=")
        try:
            is_text = key in ("seconds", "category")
            found[key.lower() or usual] = value if is_text else float(value.removeprefix("$"))
        except ValueError:
            raise ValueError(
                f"`{name}` needs a number, or a table such as {{ {usual} = 5 }}"
            ) from None
    if len(found) <= str(given).count(","):
        raise ValueError(f"`{name}` has a comma in its number: write it as 1000 or 2.5")
    return found


def _amounts(name: str, given: Any) -> dict[str, Any]:
    found = _fields(name, given, "usd")
    if not found or found.keys() - {"usd", "tokens"}:
        raise ValueError(f"`{name}` takes dollars, or a table with usd and tokens")
    return found


def _among(name: str, names: Iterable[str], place: str = "") -> str:
    listed = sorted(set(names))
    if close := difflib.get_close_matches(name.lower(), listed, 1):
        return f"{name!r}{place}: did you mean {close[0]}?"
    return f"{name!r}{place}: there are {', '.join(listed)}"
