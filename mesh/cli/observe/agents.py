"""The commands that show how agents do, and which of them has written an entry."""

import time
from typing import Annotated, Any

import typer

from mesh.cli.terminal.options import DirOption, JsonOption, duration_option
from mesh.cli.terminal.output import (
    FAILED,
    USAGE,
    fail,
    fail_refused,
    line_of,
    print_json,
    print_table,
    say,
)
from mesh.cli.terminal.target import connect
from mesh.definitions.quantities import usd_text

COLUMNS = ["agent", "skill", "hosts", "wins", "success", "feedback", "quoted", "spent"]
HOSTS_NAMED = 3
NODE_COLUMNS = ["kind", "name", "backlog", "tasks", "wins", "failures", "spent"]
ARROW_COLUMNS = ["source", "verb", "target", "tasks"]
SINCE_S = 3600.0
NO_AGENT = "no agent is hosted; start yours with `mesh dev FILE` or `mesh up --agents FILE`"


def agents(
    skill: Annotated[str, typer.Argument(metavar="[SKILL]", help="Show only this skill.")] = "",
    as_map: Annotated[
        bool, typer.Option("--map", help="Show who reacts to what, and who writes where.")
    ] = False,
    since: Annotated[
        float | None,
        duration_option("--since", "How far back --map counts tasks. Defaults to 1h."),
    ] = None,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show each agent's hosts, wins, success, feedback, and quoted beside real cost.

    Each agent has a line for each of its skills. Wins are attempts that have ended, and are counted
    only for skills that some agent bids for. Success is their share among the attempts that the
    agent answers for. Feedback is the mean score, and how many there are. Quoted and spent dollars
    are summed over the attempts that have reported what they spent. A line below the table names
    each agent that is paused by a usage limit, or is avoided because it keeps failing.

    Notes:
        Exits with status 1 if no agent has SKILL.

        --json prints lines of `{"agent", "skill", "version", "hosts", "sick", "labels", "wins",
        "successes", "failures", "refusals", "success", "scores", "feedback", "quoted_usd",
        "spent_usd", "records", "failed_quotes": {"count", "time", "task", "error"}, "troubles":
        [{"peer", "state", "until"}]}`. `hosts` and `sick` list the names of peers, and `records`
        has the rows of `client.records`, one for each category. `failed_quotes` is null unless its
        quotes have failed recently, and describes the latest failure. `troubles` lists the hosts
        at which it is `paused` by a usage limit, `avoided`, or `failing` like its rivals.

        --map prints the web UI's map, and exits with status 4 if a partition did not answer. With
        --json that is one object, `{"nodes", "arrows", "since", "tasks", "is_cut_short", "gaps",
        "unanswered"}`. A node is `{"kind", "name", "backlog", "running", "tasks", "wins",
        "failures", "usd", "tokens", "skills", "hosts", "trouble", "waits"}`, of the kind `prefix`,
        `agent` or `topic`. An arrow is `{"source", "verb", "target", "tasks", "is_lower_bound",
        "latest"}`. Its ends are written `kind:name`, and its verb is `triggers`, `writes`,
        `publishes`, `calls` or `polls` (asks to vote).
    """
    if as_map and skill:
        fail("--map shows all skills: leave out SKILL", USAGE)
    if since is not None and not as_map:
        fail("--since needs --map, because an agent's record covers all time", USAGE)
    if as_map:
        _print_map(folder, SINCE_S if since is None else since, as_json)
        return
    with connect(folder) as client:
        rows = client.agents(skill)
    if skill and not rows:
        fail(f"no agent has the skill {skill!r}; `mesh agents` lists them all", FAILED)
    if as_json:
        for row in rows:
            print_json(row)
    elif rows:
        from mesh.local.notices.agent_troubles import trouble_text
        from mesh.local.notices.failing_quotes import of_agent

        print_table([_cells(row) for row in rows], COLUMNS)
        for row in rows:
            for trouble in row.get("troubles", ()):
                say(line_of(f"{row['agent']} {trouble_text(trouble, row['skill'])}"))
            for found in of_agent(row, least=1):
                say(line_of(f"{row['agent']}: {found.found}; {found.remedy}"))
            if any(record["category"] == "…" for record in row["records"]):
                say(
                    f"{row['agent']} names too many categories for {row['skill']}, so the further "
                    "ones share the record '…': let its bids name fewer"
                )
    else:
        say(NO_AGENT)


def _print_map(folder: DirOption, seconds: float, as_json: bool) -> None:
    import msgspec  # The help and the other commands start sooner without these.

    from mesh.telemetry.swarm_reader import read_once

    with connect(folder) as client:
        now = time.time()
        swarm = read_once(client.ask, now - seconds, now)
    told = msgspec.to_builtins(swarm)
    if as_json:
        print_json(told)
    elif swarm.nodes:
        nodes = [
            row | {"spent": usd_text(row["usd"]) if row["usd"] else ""} for row in told["nodes"]
        ]
        print_table(nodes, NODE_COLUMNS)
        print()
        counts = [f"{it.tasks}{'+' * it.is_lower_bound}" for it in swarm.arrows]
        arrows = [row | {"tasks": n} for row, n in zip(told["arrows"], counts, strict=True)]
        print_table(arrows, ARROW_COLUMNS)
        for node in swarm.nodes:
            for note in filter(None, (node.trouble, *node.waits)):
                say(line_of(f"{node.kind} {node.name}: {note}"))
    else:
        say(NO_AGENT)
    if swarm.is_cut_short:
        span = f"{now - swarm.since:.0f}s"
        say(f"only the last {span} are counted, which had the newest {swarm.tasks:,} tasks")
    for gap in swarm.gaps:
        say(gap)
    if swarm.unanswered:
        silent = ", ".join(swarm.unanswered)
        fail_refused("Unavailable", f"the numbers may be too low, because {silent} did not answer")


def _cells(row: dict[str, Any]) -> dict[str, Any]:
    hosts = [f"{name} (sick)" if name in row["sick"] else name for name in row["hosts"]]
    if len(hosts) > HOSTS_NAMED:
        hosts = [f"{len(hosts)} peers" + f" ({len(row['sick'])} sick)" * bool(row["sick"])]
    has_dollars = row["quoted_usd"] or row["spent_usd"]
    return {
        "agent": row["agent"],
        "skill": f"{row['skill']}@{row['version']}",
        "hosts": " ".join(hosts) or "none",
        "wins": row["wins"] if row["records"] else "-",
        "success": "-" if row["success"] is None else f"{row['success']:.0%}",
        "feedback": f"{row['feedback']:.2f} ({row['scores']})" if row["scores"] else "-",
        "quoted": usd_text(row["quoted_usd"]) if has_dollars else "-",
        "spent": usd_text(row["spent_usd"]) if has_dollars else "-",
    }


def author(
    key: Annotated[str, typer.Argument(metavar="KEY", help="The entry's key.")],
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show the agent, the task and the attempt that last wrote an entry.

    Notes:
        --json prints `{"task", "attempt", "agent", "skill", "peer"}`. The last three are null once
        the task is no longer kept, or if your token may not see it.
    """
    with connect(at) as client:
        told = client.author(key)
    if as_json:
        print_json(told)
        return
    who = f"the agent {told['agent']}" if told["agent"] else "an agent that is not known"
    print(line_of(f"{who} wrote it, in attempt {told['attempt']} of task {told['task']}"))
