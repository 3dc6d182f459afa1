"""The table of commands: their names, their headings in the help, and their modules.

A command's module is imported when the command runs or is listed in the help. To keep the help
fast, these modules import heavy dependencies, including msgspec and the client, inside functions.
"""

from collections.abc import Callable
from importlib import import_module


class Verb:
    """A function of a module in `mesh.cli`; its docstring is the help.

    Args:
        place: ``module:function``.
        takes_numbers: whether `-5` is a value, and no option.
        remote: whether it also works through a gateway, by using `mesh.cli.target.connect`.
    """

    def __init__(self, place: str, takes_numbers: bool = False, remote: bool = False) -> None:
        self._module, _, self._function = place.partition(":")
        self.takes_numbers = takes_numbers
        self.remote = remote

    def load(self) -> Callable[..., None]:
        """The function, for which its module is imported."""
        module = import_module(f"mesh.cli.{self._module}")
        function: Callable[..., None] = getattr(module, self._function)
        return function

    @property
    def summary(self) -> str:
        """The first paragraph of its help."""
        return " ".join((self.load().__doc__ or "").partition("\n\n")[0].split())


class Group:
    """Verbs behind one word.

    Args:
        summary: what they are for.
        sections: the verbs by their names, under the headings that the help has for them.
        default: the command that is run if the next word names none.
    """

    def __init__(
        self, summary: str, sections: "dict[str, dict[str, Verb | Group]]", default: str = ""
    ) -> None:
        self.default = default
        self.summary = summary
        self.sections = sections
        self.verbs = {name: each for verbs in sections.values() for name, each in verbs.items()}


def _group(summary: str, verbs: dict[str, Verb | Group], default: str = "") -> Group:
    return Group(summary, {"Commands": verbs}, default)


_SCHEDULE = _group(
    "Manage cron schedules. The mesh stores them, and never fires one twice for the same time.",
    {
        "add": Verb("schedules:add"),
        "ls": Verb("schedules:ls"),
        "pause": Verb("schedules:pause"),
        "resume": Verb("schedules:resume"),
        "trigger": Verb("schedules:trigger"),
        "edit": Verb("schedules:edit"),
        "rm": Verb("schedules:rm"),
    },
)
_ACTORS = _group(
    "List, inspect and delete actors. `mesh actors [TYPE]` is short for `mesh actors ls [TYPE]`.",
    {
        "ls": Verb("actors:ls", remote=True),
        "show": Verb("actors:show", takes_numbers=True, remote=True),
        "rm": Verb("actors:rm", takes_numbers=True, remote=True),
    },
    default="ls",
)
_TOPICS = _group(
    "List and administer topics. `mesh topics [TOPIC]` is short for `mesh topics ls [TOPIC]`.",
    {
        "ls": Verb("topics:ls", remote=True),
        "retain": Verb("topics:retain"),
        "rm": Verb("topics:rm"),
    },
    default="ls",
)
_TOKEN = _group(
    "Manage the access tokens with which callers use a gateway, the web UI or MCP.",
    {
        "create": Verb("tokens:create"),
        "ls": Verb("tokens:ls"),
        "revoke": Verb("tokens:revoke"),
        "resume": Verb("tokens:resume"),
    },
)
_HISTORY = _group(
    "Archive ended runs as Parquet files, and query live and archived runs in SQL.",
    {
        "archive": Verb("history:archive"),
        "sql": Verb("history:sql"),
    },
)
_BOOTSTRAP = _group(
    "Set up peers in containers without an operator, as the Helm chart and the Compose file do.",
    {
        "prepare": Verb("bootstrap:prepare"),
        "maintain": Verb("bootstrap:maintain"),
    },
)
_ISSUER = _group(
    "Manage the issuers, which sign credentials. A mesh can have several.",
    {
        "add": Verb("credentials:add_issuer"),
        "ls": Verb("credentials:list_issuers"),
    },
)
_ELECTORS = _group(
    "Manage the electors, the peers that vote. Their list is signed with the root "
    "key, and changes to it are committed to their log.",
    {
        "ls": Verb("electors:list_electors"),
        "add": Verb("electors:add"),
        "remove": Verb("electors:remove"),
        "replace": Verb("electors:replace"),
        "recover": Verb("electors:recover"),
    },
)
_UPGRADE = _group(
    "Follow a rolling upgrade, and finalise it once every host runs the new release.",
    {
        "status": Verb("upgrade:status"),
        "finalize": Verb("upgrade:finalize"),
    },
)
_ROOT = _group(
    "Manage the root key, which all credentials in the mesh derive their trust from.",
    {
        "rotate": Verb("credentials:rotate"),
    },
)
_STRONG = _group(
    "Use a small, strongly consistent store of keys and leases. A quorum of the "
    "electors commits each change before the command returns.",
    {
        "get": Verb("strong:get"),
        "set": Verb("strong:set_key", takes_numbers=True),
        "delete": Verb("strong:delete"),
        "transact": Verb("strong:transact"),
        "lease": Verb("strong:lease"),
        "held": Verb("strong:held"),
        "renew": Verb("strong:renew"),
        "release": Verb("strong:release"),
    },
)
_BOARD = _group(
    "Use the blackboard, a key-value store that is replicated to every peer's disk.",
    {
        "put": Verb("board:put", takes_numbers=True),
        "get": Verb("board:get", remote=True),
        "delete": Verb("board:delete"),
        "ls": Verb("board:ls", remote=True),
        "copy": Verb("board:copy"),
        "export": Verb("board:export"),
        "import": Verb("board:import_entries"),
        "watch": Verb("board:watch", remote=True),
        "increment": Verb("board:increment", takes_numbers=True),
        "add": Verb("board:add", takes_numbers=True),
        "remove": Verb("board:remove", takes_numbers=True),
        "set": Verb("board:set_field", takes_numbers=True),
        "unset": Verb("board:unset"),
        "append": Verb("board:append", takes_numbers=True),
        "deposit": Verb("board:deposit", takes_numbers=True),
        "sense": Verb("board:sense"),
        "sql": Verb("board:sql", remote=True),
        "search": Verb("board:search", remote=True),
        "events": Verb("board:events", remote=True),
        "strong": _STRONG,
    },
)
_BLOB = _group(
    "Store large values (up to 64 MiB) by content hash, and fetch them from any peer.",
    {
        "put": Verb("blobs:put", remote=True),
        "get": Verb("blobs:get", remote=True),
        "ls": Verb("blobs:ls"),
        "rm": Verb("blobs:rm"),
    },
)
_PROBE = _group(
    "Check this host's peer alone, for a supervisor such as Kubernetes or Docker.",
    {
        "live": Verb("probes:live"),
        "ready": Verb("probes:ready"),
    },
)
_SIM = _group(
    "Test the production core in a deterministic simulation, with virtual time and "
    "random faults generated from a seed.",
    {
        "list": Verb("sim:list_scenarios"),
        "invariants": Verb("sim:list_invariants"),
        "run": Verb("sim:run"),
        "sweep": Verb("sim:sweep"),
        "replay": Verb("sim_plans:replay"),
        "shrink": Verb("sim_plans:shrink"),
        "report": Verb("sim_plans:report"),
        "experiment": Verb("sim:experiment"),
    },
)

MESH = Group(
    "Run a decentralised mesh of agents, without a broker, head node or database server.",
    {
        "Peers on this machine": {
            "up": Verb("local:up"),
            "down": Verb("local:down"),
            "peers": Verb("local:peers"),
            "kill": Verb("local:kill"),
            "pause": Verb("local:pause"),
            "resume": Verb("local:resume"),
            "reload": Verb("reload:reload"),
            "drain": Verb("remove:drain"),
            "remove": Verb("remove:remove"),
            "migrate": Verb("migrate:migrate"),
        },
        "Many hosts": {
            "init": Verb("hosts:init"),
            "invite": Verb("hosts:invite"),
            "join": Verb("hosts:join"),
            "serve": Verb("hosts:serve"),
            "worker": Verb("worker:worker"),
            "connect": Verb("hosts:connect"),
            "recover": Verb("recover:recover"),
            "backup": Verb("backup:backup"),
            "restore": Verb("restore:restore"),
            "upgrade": _UPGRADE,
            "revoke": Verb("credentials:revoke"),
            "renew": Verb("credentials:renew"),
            "bootstrap": _BOOTSTRAP,
            "issuer": _ISSUER,
            "root": _ROOT,
            "token": _TOKEN,
        },
        "Work": {
            "call": Verb("work:call", remote=True),
            "submit": Verb("work:submit", remote=True),
            "stream": Verb("work:read_stream", remote=True),
            "map": Verb("work:map_inputs", remote=True),
            "tasks": Verb("search:tasks", remote=True),
            "task": Verb("tasks:task", remote=True),
            "cancel": Verb("tasks:cancel", remote=True),
            "redrive": Verb("tasks:redrive", remote=True),
            "erase": Verb("erase:erase"),
            "why": Verb("tasks:why", remote=True),
            "workflows": Verb("workflows:workflows", remote=True),
            "steps": Verb("steps:steps", remote=True),
            "fork": Verb("fork:fork", remote=True),
            "export": Verb("versions:export", remote=True),
            "move": Verb("versions:move"),
            "send": Verb("workflows:send", takes_numbers=True, remote=True),
            "budget": Verb("budgets:budget", remote=True),
            "actors": _ACTORS,
            "publish": Verb("topics:publish", remote=True),
            "topics": _TOPICS,
            "schedule": _SCHEDULE,
            "history": _HISTORY,
        },
        "Human input, MCP and HTTP": {
            "questions": Verb("questions:questions", remote=True),
            "answer": Verb("questions:answer", takes_numbers=True, remote=True),
            "mcp": Verb("mcp:mcp"),
            "gateway": Verb("gateway:gateway"),
        },
        "Decisions": {
            "decide": Verb("decisions:decide"),
            "verify": Verb("decisions:verify"),
            "electors": _ELECTORS,
        },
        "Monitoring and diagnosis": {
            "ui": Verb("ui:ui"),
            "partitions": Verb("partitions:partitions"),
            "workers": Verb("fleet:workers", remote=True),
            "backlog": Verb("fleet:backlog", remote=True),
            "top": Verb("top:top"),
            "logs": Verb("logs:logs"),
            "trace": Verb("trace:trace"),
            "doctor": Verb("doctor.doctor:doctor"),
            "probe": _PROBE,
            "metrics": Verb("metrics:metrics"),
            "spans": Verb("metrics:spans"),
        },
        "Demo": {
            "demo": Verb("demo:demo"),
        },
        "Shared data": {
            "board": _BOARD,
            "blob": _BLOB,
        },
        "Simulation testing": {
            "sim": _SIM,
        },
    },
)
"""All of the command line."""
