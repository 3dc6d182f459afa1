"""One `mesh crew run`: the checks before anything is paid, the agents, and the way to stop them."""

import contextlib
import copy
import shlex
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import msgspec

import mesh
from mesh import Agent, Client, MeshError
from mesh.crew import agreement, cleanup
from mesh.crew.backlog.live import LiveBacklog
from mesh.crew.backlog.naming import backlog_name, check_not_renamed, place_of
from mesh.crew.board import CrewBoard
from mesh.crew.branches import adopted_base, open_base, open_branch, usual_base
from mesh.crew.confinement import ADVICE, SandboxRule, check_sandbox
from mesh.crew.errors import CrewError, Unreachable, is_passing
from mesh.crew.home import Home
from mesh.crew.host import Host
from mesh.crew.landing.certificates import ELECTORS_LEAST
from mesh.crew.landing.checks import Checks, Line
from mesh.crew.landing.lander import Lander
from mesh.crew.landing.presence import Beacon
from mesh.crew.landing.testers import tester
from mesh.crew.notices import Notices
from mesh.crew.records import Header, Names, clipped
from mesh.crew.repository import Repository
from mesh.crew.scheduler import Scheduler
from mesh.crew.settings import FILE, read_settings
from mesh.crew.workflow import coordinator
from mesh.crew.working import coders
from mesh.crew.working.attempts import Command
from mesh.crew.working.hooks import try_hooks
from mesh.crew.working.lending import lender
from mesh.external_programs.changes import listed
from mesh.external_programs.git import GitFailed, unchecked

DRAIN_S = 86_400.0
"""An attempt has its own timeout, and stopping it would waste what it has cost."""
QUOTED_BYTES = 3000
RETRY_S = 5.0
CLEANUP_S = 600.0
"""How often a run removes old blobs, unless the mesh's retention is shorter."""


class Machine(Protocol):
    """What a run needs from the command line, because the public API does not offer it."""

    def verify(self, folder: Path, certificate: bytes) -> Mapping[str, Any]:
        """Return what a certificate proves, as ``mesh verify --json`` prints it."""

    def sockets(self, folder: Path) -> Sequence[Path]:
        """Return the sockets of the peers that run in a mesh folder."""

    def host_at_each_peer(
        self, folder: Path, agents: Sequence[Agent]
    ) -> AbstractContextManager[None]:
        """Host agents at each of those peers."""


def preview(file: Path, warn: Callable[[str], None]) -> LiveBacklog:
    """Read a backlog as a run would. That needs no agent and no mesh, and changes no branch."""
    repository = Repository(Path.cwd())
    settings = read_settings(repository.top, Path.cwd(), backlog_name(repository, file), (), None)
    branch = open_branch(repository, settings)
    branch.refresh()
    return LiveBacklog(file, repository, settings, branch, warn)


class Session:
    """A run of one backlog. Creating it checks all that needs neither a mesh nor a test.

    Args:
        file: The backlog.
        agents: The values of ``--agent``.
        test: The value of ``--test``.
        warn: Takes each warning.
        sandbox: The value of ``--sandbox``.
        is_forced: Whether this host's rules replace the crew's in any case.
        watches: Whether the run stays for more work.

    Raises:
        CrewError: Something cannot be used.
        Unreachable: The branch's remote does not answer.
    """

    def __init__(
        self,
        file: Path,
        agents: Sequence[str],
        test: str | None,
        warn: Callable[[str], None],
        *,
        sandbox: bool | None = None,
        is_forced: bool = False,
        watches: bool = False,
    ) -> None:
        self._warn, self._is_forced, self._watches = warn, is_forced, watches
        self._repository = repository = Repository(Path.cwd())
        settings = read_settings(
            repository.top, Path.cwd(), backlog_name(repository, file), agents, test, sandbox
        )
        self.settings, beside = settings, file.resolve().parent
        if (beside / FILE).exists() and beside != repository.top / settings.folder:
            warn(f"{beside / FILE} is not read: run the crew in that folder to use it")
        self.branch = open_branch(repository, settings)
        self._reach_branch()
        self.branch.base = base = open_base(repository, self.branch.remote, settings.base or "")
        if base is not None and (base.remote, base.branch) == (
            self.branch.remote,
            self.branch.name,
        ):
            raise CrewError(
                f"`base` names the crew's own branch: name another, or remove it from {FILE}"
            )
        self.backlog = LiveBacklog(file, repository, settings, self.branch, warn, watches=watches)
        self.backlog.tell()
        if not is_forced:
            check_not_renamed(repository, file, settings.backlog, self.backlog.current)
        if not settings.test:
            raise CrewError(
                f'a crew needs the command of your tests: add --test "…", or `test` in {FILE}'
            )
        if not settings.agents:
            raise CrewError(f"a crew needs an agent: add --agent codex, or [agents.NAME] in {FILE}")
        check_sandbox(settings)
        self._here = f"{socket.gethostname()}:{repository.top}"
        self._sandbox_rule = SandboxRule(
            self._here, is_shared=bool(self.branch.remote), is_forced=is_forced
        )
        self._commands = {name: Command(name, settings, repository) for name in settings.agents}
        self._checks, self.home = Checks(repository, settings), Home(repository)
        self._place = place_of(repository, file)
        self._cleanup_at = float("-inf")
        self._workers, self._others = contextlib.ExitStack(), contextlib.ExitStack()

    def _reach_branch(self) -> None:
        """Read the branch. A run that stays for work waits for a remote that has had it before."""
        is_told = False
        self.branch.refresh(is_urgent=False)
        while True:
            try:
                self.branch.refresh()
            except Unreachable as error:
                if not (self._watches and self.branch.tip):
                    raise
                if not is_told:
                    self._warn(f"the crew waits, because {error}")
                is_told = True
                time.sleep(RETRY_S)
            else:
                return

    @contextlib.contextmanager
    def _looking(self, folder: Path) -> Iterator[CrewBoard]:
        """Give the blackboard of a crew whose branch exists, before this run has joined it."""
        crew = self.home.read().crew_of(self.settings.backlog, self.branch.name, self.branch.origin)
        with mesh.embedded(dir=folder) as client:
            yield CrewBoard(client, Names(crew))

    def confine_tests(self, folder: Path) -> None:
        """Give the tests a sandbox if the crew's changes need one.

        This comes before the first test, because the branch may have such a change already.
        """
        if not self.branch.origin or self.settings.sandbox is not None:
            return
        with self._looking(folder) as board:
            self.settings = self._sandbox_rule.followed(self.settings, board)
        self._checks = Checks(self._repository, self.settings)

    def check_repository(self, folder: Path) -> None:
        """Check that commits can be made and landed, and that the tests pass before any change."""
        repository, branch, checks = self._repository, self.branch, self._checks
        if not (tip := branch.tip or self._first_commit()):
            raise CrewError("the repository has no commit to start from: make a first one")
        try:
            repository.commit(f"{tip}^{{tree}}", [tip], "A trial\n")
        except GitFailed as error:
            raise CrewError(
                f"git cannot make a commit with your identity and key: {error}"
            ) from None
        if branch.remote and repository.git("rev-parse", "--is-shallow-repository") == "true":
            raise CrewError(
                "a remote's branch needs its whole history: run `git fetch --unshallow`"
            )
        self._adopt_base()
        checks.sweep()
        if (folders := checks.redirect_imports(unchecked)) and self.settings.sandbox is None:
            self._warn(
                f"Python imports from {folders[0]}, as after `pip install -e`. The tests get their "
                "clone's folder first on $PYTHONPATH, but what agents run themselves may still "
                "import your checkout: install the project in `setup`"
            )
        if self._watches or len(self.backlog.landed) < len(self.backlog.current.items):
            sound = self._test(tip, folder)
            if warning := try_hooks(repository, self.settings, sound):
                self._warn(warning)
        if not branch.tip and self.settings.base is None:
            with self.home.changing() as memory:
                memory.bases[self._memo] = usual_base(repository, branch)
        if branch.create(tip):
            self._tell_of_new_branch()
        branch.check_access()
        if not self.settings.separate and (why := branch.checked_out("")):
            self._warn(f"nothing can land while {why}")

    @property
    def _memo(self) -> str:
        return f"{self.settings.backlog} {self.settings.branch}"

    def _adopt_base(self) -> None:
        """Give a branch that has nothing of its own a base, whoever has created it."""
        is_told = self.settings.base is not None or self._memo in self.home.read().bases
        if (
            self.branch.tip
            and not is_told
            and (base := adopted_base(self._repository, self.branch))
        ):
            with self.home.changing() as memory:
                memory.bases[self._memo] = base

    def _first_commit(self) -> str:
        """Return where a new branch starts."""
        if (base := self.branch.base) is not None:
            base.refresh()
            if not base.tip:
                raise CrewError(f"there is no branch {base.name}: name another as `base` in {FILE}")
        return base.tip if base else self._repository.resolve("HEAD")

    def _tell_of_new_branch(self) -> None:
        name, start = self.settings.branch, self.branch.base.name if self.branch.base else "HEAD"
        if self._repository.git("status", "--porcelain", "--untracked-files=no"):
            self._warn(f"{name} starts at {start}, without your uncommitted changes")
        if landed := sorted(self.backlog.landed):
            self._warn(
                f"{name} starts at {start}, which already has a commit for {listed(landed)}. To "
                f'have one done again, run `mesh crew revise {shlex.quote(landed[0])} "what to do"`'
            )

    def lag(self) -> str:
        """Say what HEAD has that neither the branch nor its base has, or return ""."""
        name, base, tip = self.settings.branch, self.branch.base, self.branch.tip
        known = [f"^{it}" for it in (tip, base.tip if base else "") if it]
        if base is not None and base.remote:  # It may not have been fetched yet.
            known.append(f"^refs/remotes/{base.name}")
        lacking = ("rev-list", "--count", "--ignore-missing", "HEAD", *known)
        if not (behind := int(self._repository.git(*lacking))):
            return ""
        if base is not None:
            advice = f"get {'them' if behind > 1 else 'it'} into its base, {base.name}"
        elif usual := usual_base(self._repository, self.branch):
            advice = f'set base = "{usual}" in {FILE}, which the crew then follows'
        else:
            advice = "merge HEAD into that branch"
        return (
            f"{name} lacks {behind:,} commit{'s' * (behind > 1)} of your HEAD. If the agents need "
            f"{'them' if behind > 1 else 'it'}, {advice}"
        )

    def untested(self) -> str:
        """Return the name of what a merge of the branch would bring together with it untested."""
        base, has = self.branch.base, self._repository.contains
        if base is not None and base.tip and not has([self.branch.tip], [base.tip]):
            return base.name
        return "" if has([self.branch.tip], ["HEAD"]) else "your HEAD"

    def _test(self, tip: str, folder: Path) -> str:
        """Return the commit that passes the tests: the tip, or else its merge with the base."""
        checks, name, lines = self._checks, self.branch.name, self._lines(tip)
        ran, is_flaky = checks.run_at_start(tip, lines, name, unchecked)
        merge = self._merge_of_base(folder) if ran.failure else ""
        if merge and not checks.run_at_start(merge, self._lines(merge), name, unchecked)[0].failure:
            self._warn(f"the tests fail on {name}, but its base has the fix, which lands first")
            return merge
        if ran.failure:
            raise CrewError(
                f"{clipped(ran.output, QUOTED_BYTES, keeps_end=True).rstrip()}\n\nthe tests fail "
                f"before any change: in a clean clone of {tip[:10]}, {ran.failure}. Commit a fix, "
                f"or have `setup` and `copy` in {FILE} prepare what the clone lacks"
                + self._blame_sandbox(tip, lines)
            )
        if is_flaky:
            self._warn("the tests are flaky: they have failed, and then passed in a fresh clone")
        return tip

    def _lines(self, commit: str) -> list[Line]:
        landings = copy.copy(self.branch.landings)
        landings.read([commit])
        return self._checks.lines("", [] if self.settings.separate else landings.ids)

    def _merge_of_base(self, folder: Path) -> str:
        """Return the merge with which this run would begin, if that needs no agent or person."""
        repository, branch = self._repository, self.branch
        if not branch.tip:
            return ""
        with self._looking(folder) as board:
            header, followed = board.header(), board.followed()
        base = branch.base or open_base(repository, branch.remote, self._crews_base(header) or "")
        if base is None or self.settings.base == "":
            return ""
        try:
            base.refresh()
        except Unreachable:  # The run could not merge it either.
            return ""
        if not base.tip or repository.contains([branch.tip], [base.tip]):
            return ""
        earlier = followed.merged if followed.base == base.rule else ""
        is_rewritten = earlier and not repository.contains([base.tip], [earlier])
        commit, merged = repository.join([base.tip, branch.tip])
        return "" if is_rewritten or merged.conflicts else commit

    def _crews_base(self, header: Header | None) -> str | None:
        """Return the base that a host follows if it names none, unless the crew was given none."""
        stored = header.rules.get("base") if header else None
        return self.home.read().bases.get(self._memo) if stored is None else stored

    def _blame_sandbox(self, tip: str, lines: Sequence[Line]) -> str:
        """Say whether failed tests pass outside the sandbox, if the user has their code already."""
        if self.settings.sandbox is None:
            return ""
        if not self._repository.contains(["HEAD"], [tip]):
            return f". {ADVICE}"
        outside = Checks(self._repository, msgspec.structs.replace(self.settings, sandbox=None))
        outside.redirect_imports(unchecked)
        if outside.run(tip, lines, self.branch.name, unchecked).failure:
            return ". They also fail outside the sandbox"
        return f".\n\nThey pass outside the sandbox. {ADVICE}"

    @contextlib.contextmanager
    def opened(self, folder: Path, machine: Machine) -> Iterator[Scheduler]:
        """Put the backlog into a mesh, and host the agents there."""
        with mesh.embedded(dir=folder) as client, self._others, self._workers:
            repository, branch = self._repository, self.branch
            self.board = CrewBoard(
                client, self.home.names(self.settings.backlog, branch.name, branch.origin)
            )
            self._host = host = Host(
                self.settings, repository, branch, self.board, lambda it: machine.verify(folder, it)
            )
            try:
                self._check_electors(client)
                self._share_settings()
                if lag := self.lag():
                    self._warn(lag)
                self.backlog.share(self.board)
                self._sockets = partial(machine.sockets, folder)
                self._remove_old_blobs()
                self._host_agents(folder, machine)
                self.notices = Notices(host, self._checks, self._warn)
                yield Scheduler(host, self.notices, self._warn)
            finally:
                host.stopped.set()
                self.backlog.close()

    def step(self, scheduler: Scheduler) -> bool:
        """Take in the backlog's edits, act on any news, and return whether the run goes on."""
        if self.backlog.follow(self.board):
            scheduler.reload()
        if time.monotonic() > self._cleanup_at:
            self._remove_old_blobs()
            scheduler.reload()
        stays = self._watches and not scheduler.halted
        if scheduler.step(stays=stays):
            return True
        return not (scheduler.is_overruled or self.backlog.is_settled)

    def finish_attempts(self) -> None:
        """Take no more work, and wait for the running attempts and tests."""
        self._lander.wind_down()
        self._workers.close()
        self._others.close()

    def stop_attempts(self) -> None:
        """Stop the running attempts, whose work is saved, and the running tests."""
        self._host.stopped.set()

    def _check_electors(self, client: Client) -> None:
        count = len(client.ask("electorate")["electors"]) if self.settings.vote else ELECTORS_LEAST
        if count < ELECTORS_LEAST:
            raise CrewError(
                f"`vote = true` needs {ELECTORS_LEAST} electors, so that one may lie, and this "
                f"mesh has {count}: add peers with `mesh electors add`, or use `reviewers` without "
                "a vote"
            )

    def _check_file(self, header: Header) -> None:
        """Refuse to join the crew of another list, which has taken this one's name elsewhere."""
        own, other = (self._repository.top / it for it in (self._place, header.file))
        if other.is_file() and own.exists() and not (self._is_forced or other.samefile(own)):
            raise CrewError(
                f"the run at {header.host} has {header.file} as the backlog {header.backlog}, so "
                f"{self._place} would share its items: rename this file, or pass --force if it "
                "replaces the other"
            )

    def _share_settings(self) -> None:
        """Make this host's rules the crew's, unless that would undo another host's change."""
        board, settings, crew = self.board, self.settings, self.board.names.crew
        earlier, here = board.header(), self._here
        rules, others = self._host.agreed, agreement.digests(settings.shared)
        if earlier is not None and self.branch.remote:
            self._check_file(earlier)
            # Release 0.6 has kept no memory of a host's last run but the header.
            own = earlier.settings if earlier.host == here else {}
            last = self.home.read().rules.get(crew, own)
            if (found := agreement.objections(earlier, rules, last)) and not self._is_forced:
                raise CrewError(
                    f"this host differs from the crew, as the run at {earlier.host} has left it: "
                    f"{'; '.join(found)}. Pull that host's {FILE}, or pass --force to change the "
                    "rules for all hosts. If that is another project's crew, name another `branch`"
                )
            names = [name for name, it in others.items() if earlier.settings.get(name, it) != it]
            if names and earlier.host != here:
                self._warn(
                    f"the run at {earlier.host} has another {', '.join(names)}. Each host follows "
                    f"its own {FILE} for what it does itself, so make them the same"
                )
        remembered = agreement.digests({"base": None} | rules)
        if "base" not in rules and (base := self._crews_base(earlier)) is not None:
            rules["base"] = base
            self.branch.base = open_base(self._repository, self.branch.remote, base)
        header = Header(
            crew, settings.backlog, self._repository.top.name, settings.branch, settings.budget,
            others | agreement.digests(rules), here, self._host.began, rules, self._place,
        )  # fmt: skip
        self._sandbox_rule.share(settings, board)
        board.client.board.put(board.names.header, msgspec.to_builtins(header))
        with self.home.changing() as memory:
            memory.rules[crew] = remembered

    def _remove_old_blobs(self) -> None:
        retention_s = CLEANUP_S
        try:
            retention_s = cleanup.retention_s(self.board.client)
            with contextlib.ExitStack() as opened:
                peers = [opened.enter_context(Client(address=each)) for each in self._sockets()]
                cleanup.remove_old_blobs(self.board, peers, time.time() - retention_s)
        except (MeshError, TimeoutError) as error:
            if not is_passing(error):
                self._warn(f"old blobs are kept for now, because {error}")
        self._cleanup_at = time.monotonic() + min(max(retention_s, RETRY_S), CLEANUP_S)

    def _host_agents(self, folder: Path, machine: Machine) -> None:
        host, settings, commands = self._host, self.settings, self._commands
        workers = [coders.coder_at(host, commands[name]) for name in settings.workers]
        reviewers = [
            coders.reviewer(host, commands[name]) for name in settings.reviewers or settings.judges
        ]
        if settings.vote:
            voting = [*reviewers, coders.voter(host)]
            self._others.enter_context(machine.host_at_each_peer(folder, voting))
        else:
            workers += reviewers
        self._workers.enter_context(mesh.embedded(*workers, dir=folder, drain=DRAIN_S))
        beacon = Beacon(self.board, self.home.read().id, settings.test_slots)
        self._others.callback(beacon.close)  # Only once this host's tests have ended.
        checks = self._checks
        self._lander = Lander(host, beacon, self.backlog.objection, self._warn)
        own = (lender(host), coordinator(host, checks), tester(host, checks, beacon.name))
        self._others.enter_context(mesh.embedded(*own, dir=folder, drain=DRAIN_S))
        self._others.enter_context(self._lander.running())
