"""The commands that pause and resume work, and set priorities and current versions."""

import shlex
from typing import Annotated, Any

import typer

from mesh.cli.tasks.tasks import age
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import USAGE, fail, line_of, print_json, print_line, print_table, say
from mesh.cli.terminal.target import connect

RunArgument = Annotated[
    str | None, typer.Argument(metavar="[ID]", help="A run, together with its descendants.")
]
SkillOption = Annotated[
    str | None, typer.Option("--skill", metavar="NAME", help="A skill, in all its versions.")
]
ActorOption = Annotated[
    str | None, typer.Option("--actor", metavar="TYPE", help="The actors of this type.")
]
KeyOption = Annotated[
    str | None, typer.Option("--key", metavar="KEY", help="With --actor: only this actor.")
]
TopicOption = Annotated[
    str | None, typer.Option("--topic", metavar="TOPIC", help="The topic of --subscription.")
]
SubscriptionOption = Annotated[
    str | None, typer.Option("--subscription", metavar="NAME", help="A subscription of --topic.")
]
ReactionOption = Annotated[
    str | None, typer.Option("--reaction", metavar="NAME", help="A reaction to the blackboard.")
]
OPTIONS = ("skill", "actor", "key", "topic", "subscription", "reaction")
CHOICES = (
    ["task"],
    ["skill"],
    ["actor"],
    ["actor", "key"],
    ["topic", "subscription"],
    ["reaction"],
)


def ls(folder: DirOption = None, as_json: JsonOption = False) -> None:
    """List what is paused, by whom and why.

    Notes:
        --json prints lines of `{"kind", "by", "reason", "since"}`, with `"task"`, `"skill"`,
        `"actor"` and `"key"`, or `"topic"` and `"subscription"`.
    """
    with connect(folder) as client:
        rows = client.paused()
    if as_json:
        for row in rows:
            print_json(row)
    elif rows:
        shown = [row | {"paused": words_of(row), "age": age(row["since"])} for row in rows]
        print_table(shown, ["kind", "paused", "age", "by", "reason"])
    else:
        say("nothing is paused")


def pause(
    task: RunArgument = None,
    skill: SkillOption = None,
    actor: ActorOption = None,
    key: KeyOption = None,
    topic: TopicOption = None,
    subscription: SubscriptionOption = None,
    reaction: ReactionOption = None,
    reason: Annotated[
        str, typer.Option("--reason", metavar="TEXT", help="A note that `mesh why` shows.")
    ] = "",
    force: Annotated[
        bool, typer.Option("--force", help="Accept a name that the mesh does not know yet.")
    ] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Pause a run, a skill, an actor, a subscription or a reaction in the whole mesh.

    This holds back work, and stops no process. `mesh pause` freezes a peer, to simulate a fault.

    Tasks are still accepted, but do not start. Running functions finish, and running workflows are
    suspended after at most one more step. Exits with status 1 if a partition has not confirmed it.

    Notes:
        --json prints the keys of `queue ls`, and `"paused"`, `"changed"`, `"missing"` (partitions)
        and `"missing_peers"`.
    """
    target = _target(task, skill, actor, key, topic, subscription, reaction)
    with connect(folder) as client:
        row = client.pause(**target, reason=reason, force=force)
    _report(row, "paused" if row["changed"] else "already paused", as_json)


def resume(
    task: RunArgument = None,
    skill: SkillOption = None,
    actor: ActorOption = None,
    key: KeyOption = None,
    topic: TopicOption = None,
    subscription: SubscriptionOption = None,
    reaction: ReactionOption = None,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """End a pause, named as `mesh queue` lists it.

    Exits with status 1 if a partition has not confirmed it.

    Notes:
        --json prints the keys of `queue pause`.
    """
    target = _target(task, skill, actor, key, topic, subscription, reaction)
    with connect(folder) as client:
        row = client.resume(**target)
    _report(row, "resumed" if row["changed"] else "there was no such pause", as_json)


def priority(
    task: Annotated[str, typer.Argument(metavar="ID", help="The run.")],
    value: Annotated[int, typer.Argument(metavar="N", help="The priority. Higher goes first.")],
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Change the priority of an open run, and of its descendants that had the same priority.

    Notes:
        --json prints `{"task", "priority", "previous"}`.
    """
    with connect(folder) as client:
        row = client.set_priority(task, value)
    if as_json:
        print_json(row)
    else:
        print_line(f"task {row['task']} has the priority {value}; it had {row['previous']}")


def version(
    skill: Annotated[str | None, typer.Argument(metavar="[SKILL]", help="The skill.")] = None,
    value: Annotated[
        str | None, typer.Argument(metavar="[VERSION]", help="A hosted version of it.")
    ] = None,
    clear: Annotated[
        bool, typer.Option("--clear", help="Use the highest hosted version again.")
    ] = False,
    folder: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Set a skill's current version, for example to take back a deploy, or list those that are set.

    Calls that name no version run only on it, until you change or clear it. Waiting calls that have
    recorded no step move to it. Exits with status 1 if a partition has not confirmed the change.

    Notes:
        --json prints `{"skill", "version", "previous", "missing", "missing_peers"}` for a change,
        and otherwise lines of `{"skill", "version", "by", "since"}`.
    """
    if skill and value is None and "@" in skill:
        skill, _, value = skill.partition("@")
    if clear and (skill is None or value is not None):
        fail("--clear takes a SKILL, and no VERSION", USAGE)
    with connect(folder) as client:
        if skill is not None and (clear or value is not None):
            which = "the highest hosted version" if clear else f"version {value}"
            _report(client.set_current_version(skill, value), f"calls use {which}", as_json)
            return
        rows = [row for row in client.current_versions() if skill in (None, row["skill"])]
    if as_json:
        for row in rows:
            print_json(row)
    elif rows:
        shown = [row | {"age": age(row["since"])} for row in rows]
        print_table(shown, ["skill", "version", "age", "by"])
    else:
        say("no current version is set, so calls use the highest hosted one")


def words_of(row: dict[str, Any]) -> str:
    """Return the arguments that name a pause on the command line."""
    words = [word for name in OPTIONS if row.get(name) for word in (f"--{name}", row[name])]
    return line_of(shlex.join(words or [row.get("task", "")]))


def _target(*values: str | None) -> dict[str, Any]:
    named = zip(("task", *OPTIONS), values, strict=True)
    given = {name: value for name, value in named if value is not None}
    if list(given) not in CHOICES:
        fail(
            "name exactly one of these: a run's ID, --skill, --actor with or without --key, "
            "--reaction, or --topic with --subscription",
            USAGE,
        )
    return given


def _report(row: dict[str, Any], what: str, as_json: bool) -> None:
    if as_json:
        print_json(row)
    else:
        print_line(f"{what}: {words_of(row)}")
    if row["missing_peers"]:
        say(f"these peers will follow once they are reachable: {', '.join(row['missing_peers'])}")
    if row["missing"]:
        fail(
            "the change is stored, but these partitions have not confirmed it, and will follow "
            f"once they have a leader: {', '.join(map(str, row['missing']))}"
        )
