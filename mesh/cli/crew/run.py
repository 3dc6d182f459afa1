"""The command `mesh crew run`."""

import os
import shlex
import signal
import sys
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from mesh.cli.crew.options import AgentOption, CrewDirOption, SandboxOption, TestOption, only_test
from mesh.cli.terminal.interrupts import INTERRUPTED, TERMINATED
from mesh.cli.terminal.options import JsonOption
from mesh.cli.terminal.output import FAILED, REFRESH_S, plain, print_json, say, say_if_slow

if TYPE_CHECKING:
    from mesh.crew.records import Progress
    from mesh.crew.reports import Row
    from mesh.crew.scheduler import Scheduler
    from mesh.crew.session import Session


def run(
    backlog: Annotated[
        Path,
        typer.Argument(
            metavar="BACKLOG",
            help="A Markdown file whose headings or open checkboxes are the items, or the JSON of "
            "GitHub, GitLab, Gitea or beads.",
        ),
    ],
    agents: AgentOption = None,
    test: TestOption = None,
    sandbox: SandboxOption = None,
    is_forced: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Make this host's rules, such as `test` and `vote`, those of a crew that other "
            "hosts have run with different ones. Also have a renamed backlog done anew.",
        ),
    ] = False,
    watches: Annotated[
        bool,
        typer.Option(
            "--watch", help="Stay for more work, until Ctrl-C or until no item may be started."
        ),
    ] = False,
    is_dry: Annotated[
        bool,
        typer.Option(
            "--dry-run",
            help="Show the items, their order and what is skipped. Nothing runs but `refresh`.",
        ),
    ] = False,
    folder: CrewDirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Have coding agents turn a backlog into tested commits.

    Each item is done in a private clone, tested on the tip of the branch crew/BACKLOG, and lands
    there as one commit. Your files are never touched. With a known agent, agents and tests run in a
    sandbox. Further settings go into crew.toml.

    The branch follows its base, which is the branch that you began on, or its upstream.

    Edits of the backlog count during the run. Running it again continues where it was. The first
    Ctrl-C lets the running attempts finish, and the second saves their work.

    Notes:
        It exits with status 0 if all items have landed, with 1 if some need a person or an open
        one was skipped, and with 2 if it has refused to start.

        --json prints `{"event": "start", "backlog", "branch", "items", "landed", "agents",
        "budget", "timeout", "dir", "sandbox"}`, then `{"event": "item"}` with an item's keys when
        it changes, and last `{"event": "end", "halted", "skipped"}` with the keys of `mesh crew
        show`. Each open item that was skipped has `place`, `title` and `why`.

        With --dry-run, it prints `{"reading", "items", "done", "skipped", "warnings"}`. Each item
        has `item`, `title`, `text`, `context`, `after` and `is_landed`, and each thing that is
        skipped has `place`, `title` and `why`.
    """
    from mesh.cli.crew import display
    from mesh.cli.crew.machine import ThisMachine, explained, mesh_for_run
    from mesh.crew.reports import crew_report, read_bill
    from mesh.crew.session import Session, preview

    warnings: list[str] = []

    def warn(text: str) -> None:
        warnings.append(text)
        say(f"mesh: warning: {text}")

    with explained():
        if is_dry:
            display.print_backlog(preview(backlog, warn), as_json)
            return
        session = Session(
            backlog,
            agents or [],
            only_test(test),
            warn,
            sandbox=sandbox,
            is_forced=is_forced,
            watches=watches,
        )
        with session.home.running(session.settings.backlog):
            folder = mesh_for_run(session.home, folder)
            session.confine_tests(folder)
            _announce(session, folder, as_json)
            with say_if_slow("mesh: running the tests in a clean clone, before any agent is paid"):
                session.check_repository(folder)
            earlier = session.backlog.landed
            with session.opened(folder, ThisMachine()) as scheduler:
                at_start, signals = [*warnings], _follow(session, scheduler, as_json)
                rows, header = scheduler.rows(), session.board.header()
                bill, progress = read_bill(session.board), session.board.all_progress()
                assert header is not None, "this run has written it"
                skipped = session.backlog.current.undone
                report = crew_report(header, rows, bill) | {
                    "halted": scheduler.halted or None,
                    "skipped": [each._asdict() for each in skipped],
                }
                session.notices.run_ends(report)
    if as_json:
        print_json({"event": "end", **report})
    else:
        display.print_summary(header, rows, bill, earlier)
        display.print_skipped(skipped)
        if at_start:
            print(plain("\n  ".join(["\nThe warnings at the start were:", *at_start])))
        _advise(session, rows, progress, scheduler.halted)
    if skipped or not all(row.is_settled for row in rows):
        statuses = {signal.SIGINT: INTERRUPTED, signal.SIGTERM: TERMINATED}
        raise SystemExit(statuses[signals[0]] if signals else FAILED)


def _announce(session: "Session", folder: Path, as_json: bool) -> None:
    from mesh.crew.confinement import sandbox_report, sandbox_text
    from mesh.definitions.quantities import amounts_text, exact_duration

    settings, backlog = session.settings, session.backlog
    items, landed = len(backlog.current.items), len(backlog.landed)
    if as_json:
        print_json({
            "event": "start", "backlog": settings.backlog, "branch": settings.branch,
            "items": items, "landed": landed, "agents": settings.workers,
            "budget": settings.budget, "timeout": settings.timeout, "dir": str(folder),
            "sandbox": sandbox_report(settings),
        })  # fmt: skip
        return
    inside = f", in {settings.folder}" * (settings.folder != ".")
    done = f" ({landed:,} landed)" * bool(landed)
    say(
        f"{items:,} item{'s' * (items != 1)}{done} for {settings.branch}, with "
        f"{', '.join(settings.workers) or 'the agents of other machines'}{inside}\n"
        f"{sandbox_text(settings)}\n"
        f"The budget is {amounts_text(settings.budget)}, and an attempt or a test may take "
        f"{exact_duration(settings.timeout)}. The mesh is in {folder}"
    )


def _follow(session: "Session", scheduler: "Scheduler", as_json: bool) -> list[signal.Signals]:
    """Show the run until nothing can go on, and return the signals that have come."""
    from mesh.cli.crew.display import Watcher

    signals: list[signal.Signals] = []

    def note(number: int, *_: object) -> None:
        signals.append(signal.Signals(number))
        if len(signals) > 1:
            session.stop_attempts()
        if len(signals) > 2:
            os._exit(INTERRUPTED)  # The guards end the commands, and the next run saves their work.

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, note)
    with Watcher(scheduler.rows(), as_json) as watcher:
        shown_at = 0.0
        while not signals and session.step(scheduler):
            if time.monotonic() > shown_at + REFRESH_S:
                watcher.show(scheduler.rows())
                shown_at = time.monotonic()
        if signals or scheduler.is_overruled:
            why = "; a second Ctrl-C saves their work" if signals else f": {scheduler.halted}"
            say(f"mesh: letting the running attempts finish{why}")
            finishing = threading.Thread(target=session.finish_attempts, daemon=True)
            finishing.start()
            while finishing.is_alive():
                if not scheduler.is_overruled:
                    session.backlog.follow(session.board)
                scheduler.step(starts=False)
                watcher.show(scheduler.rows())
            scheduler.step(starts=False)
        watcher.show(scheduler.rows())
    return signals


def _advise(
    session: "Session", rows: "list[Row]", progress: "dict[str, Progress]", halted: str
) -> None:
    from mesh.cli.crew.display import print_choices
    from mesh.crew.orders import reason_not_to_accept

    settings, again = session.settings, shlex.join(["mesh", *sys.argv[1:]])
    if halted:
        print(f"\nNo further item was started, because {halted}.")
    print("\nNext:")
    if stuck := [row.item for row in rows if row.stage == "needs-person"]:
        print(f"  mesh crew show {shlex.quote(stuck[0])}")
        if not halted:
            known = progress.get(stuck[0])
            print_choices(stuck[0], reason_not_to_accept(known) if known else "")
    if not all(row.is_settled for row in rows):
        print(f"  {again}")
    elif settings.separate:
        print(f"  git branch --all --list {shlex.quote(f'{settings.branch}-*')}")
    else:
        fetch = f"git fetch {shlex.quote(session.branch.remote)} && " * bool(session.branch.remote)
        print(f"  {fetch}git log --stat {shlex.quote(f'HEAD..{settings.branch}')}")
        if lacked := session.untested():
            print(f"\n{settings.branch} is behind {lacked}, so their merge has not been tested.")
            print(session.lag() or "Run the crew again before you merge it.")
        else:
            print(f"  git merge --ff-only {shlex.quote(settings.branch)}")
