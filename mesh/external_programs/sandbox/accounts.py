"""Where each known agent has its login, its settings and its variables.

Inside the sandbox, an agent finds these in their usual places, but not its earlier conversations.
Files of settings are copies, because the agents rewrite them.
"""

import contextlib
import json
import re
import tomllib
from collections.abc import Callable, Mapping, Sequence
from functools import reduce
from itertools import pairwise
from operator import getitem
from pathlib import Path
from typing import Any, NamedTuple

from mesh.external_programs.sandbox.access import matching
from mesh.external_programs.sandbox.toolchains import text_of

_NAMED = re.compile(r"""(?:env_key|_env_var)\s*=\s*["'](\w+)|\{env:(\w+)\}|\$\{?(\w+)""")
"""How a file of settings refers to a variable."""
_GOOGLE = ("GOOGLE_APPLICATION_CREDENTIALS", "GOOGLE_CLOUD_*", "CLOUD_ML_REGION", "VERTEX_REGION_*")
_GOOGLE_LOGIN = ".config/gcloud/application_default_credentials.json"
CLOUDS = {
    "CLAUDE_CODE_USE_BEDROCK": (("AWS_*",), ".aws"),
    "CLAUDE_CODE_USE_VERTEX": (_GOOGLE, _GOOGLE_LOGIN),
    "GOOGLE_GENAI_USE_VERTEXAI": (_GOOGLE, _GOOGLE_LOGIN),
}
"""The variables and the files of a cloud, by the variable that sends an agent there."""


class Folder(NamedTuple):
    """A folder of an agent.

    Attributes:
        usual: Its path in the home.
        variable: What moves it elsewhere.
        below: Its path below that variable's.
        settings: Globs for the files and folders in it that the agent gets.
        logins: The files in it whose tokens the agent may refresh.
    """

    usual: str
    variable: str
    below: str
    settings: Sequence[str] = ()
    logins: Sequence[str] = ()

    def outside(self, env: Mapping[str, str]) -> Path:
        """Return where the user has it."""
        if moved := env.get(self.variable):
            return Path(moved, self.below).absolute()
        return Path(env.get("HOME") or Path.home(), self.usual)


class Places(NamedTuple):
    """What one run of an agent is set up for.

    Attributes:
        folder: Its first folder, outside the sandbox and before it starts.
        home: Its home inside the sandbox.
        checkout: The top of the user's checkout.
        clone: The top of its clone.
    """

    folder: Path
    home: Path
    checkout: Path
    clone: Path


class Account(NamedTuple):
    """What one agent needs of the user's.

    Attributes:
        folders: Its folders.
        variables: Patterns for its variables.
        project: The files and folders of a project that configure it.
        adapt: Tells it to trust its clone, given its variables. Returns further variables.
        reads: Further files that it is given.
    """

    folders: Sequence[Folder]
    variables: Sequence[str]
    project: Sequence[str]
    adapt: Callable[[Places, Mapping[str, str]], dict[str, str]] = lambda places, env: {}
    reads: Sequence[Path] = ()

    def own_variables(self, env: Mapping[str, str], settings: Sequence[str]) -> dict[str, str]:
        """Return its variables, with those that the texts of the user's settings refer to."""
        named = ["".join(found) for text in settings for found in _NAMED.findall(text)]
        own = matching(env, [*self.variables, *named])
        for switch in CLOUDS.keys() & own.keys():
            own |= matching(env, CLOUDS[switch][0])
        return own


def _adapt_codex(places: Places, env: Mapping[str, str]) -> dict[str, str]:
    with (places.folder / "config.toml").open("a") as file:
        name = json.dumps(str(places.clone), ensure_ascii=False)
        file.write(f'\n[projects.{name}]\ntrust_level = "trusted"\n')
    return {}


def _adapt_claude(places: Places, env: Mapping[str, str]) -> dict[str, str]:
    """Copy its state without that of other projects, into the folder that only it can see."""
    source = Path(env.get("CLAUDE_CONFIG_DIR") or env.get("HOME") or Path.home(), ".claude.json")
    state: dict[str, Any]
    try:
        state = dict(json.loads(source.read_bytes()))
        project = dict(state.get("projects", {}).get(str(places.checkout), {}))
    except (OSError, ValueError, TypeError, AttributeError):
        state, project = {}, {}
    state["projects"] = {str(places.clone): project | {"hasTrustDialogAccepted": True}}
    (places.folder / ".claude.json").write_text(json.dumps(state))
    return {"CLAUDE_CONFIG_DIR": str(places.home / ".claude")}


_SKILLS = "skills/[!.]*"
_PROVIDERS = (
    "ANTHROPIC", "OPENAI", "GEMINI", "GOOGLE", "GOOGLE_GENERATIVE_AI", "OPENROUTER", "AZURE", "XAI",
    "GROQ", "MISTRAL", "DEEPSEEK", "TOGETHER", "FIREWORKS", "CEREBRAS", "MOONSHOT", "ZHIPU",
)  # fmt: skip
CODEX = Account(
    [Folder(".codex", "CODEX_HOME", "",
            ("*config.toml", "*.md", ".env", "hooks.json", "models_cache.json", "agents", "prompts",
             "rules", _SKILLS),
            ("auth.json", ".credentials.json"))],
    ("CODEX_*", "OPENAI_*", "AZURE_OPENAI_*"),
    (".codex/config.toml", ".codex/hooks.json", ".codex/rules"),
    _adapt_codex,
)  # fmt: skip
CLAUDE = Account(
    [Folder(".claude", "CLAUDE_CONFIG_DIR", "",
            ("settings.json", "*.md", "agents", "commands", "hooks", "output-styles", "plugins",
             "rules", _SKILLS),
            (".credentials.json",))],
    ("ANTHROPIC_*", "CLAUDE_CODE_*", "DISABLE_*", "MAX_THINKING_TOKENS", "API_TIMEOUT_MS"),
    (".claude/settings.json", ".claude/settings.local.json", ".mcp.json"),
    _adapt_claude,
)  # fmt: skip
GEMINI = Account(
    [Folder(".gemini", "GEMINI_CLI_HOME", ".gemini",
            ("settings.json", "*.md", ".env", "google_accounts.json", "installation_id", "agents",
             "commands", "extensions", "policies", _SKILLS,
             "gemini-credentials.json"),  # It is encrypted, so no refresh can be merged into it.
            ("oauth_creds.json",))],
    ("GEMINI_*", "GOOGLE_API_KEY", "GOOGLE_CLOUD_*", "GOOGLE_GEMINI_*", "GOOGLE_GENAI_*",
     "GOOGLE_VERTEX_*"),
    (".gemini/settings.json", ".gemini/.env", ".gemini/policies"),
)  # fmt: skip
OPENCODE = Account(
    [Folder(".config/opencode", "XDG_CONFIG_HOME", "opencode", ("*",)),
     Folder(".local/share/opencode", "XDG_DATA_HOME", "opencode", (),
            ("auth.json", "mcp-auth.json")),
     Folder(".local/state/opencode", "XDG_STATE_HOME", "opencode", ("model.json",))],
    # It installs what plugins need with npm, before it starts.
    ("OPENCODE_*", "AZURE_RESOURCE_NAME", *(f"{name}_API_KEY" for name in _PROVIDERS),
     "npm_config_offline", "npm_config_registry", "NPM_CONFIG_OFFLINE", "NPM_CONFIG_REGISTRY"),
    ("opencode.json", "opencode.jsonc",
     *(f".opencode/{name}" for name in
       ("opencode.json", "opencode.jsonc", "plugin", "plugins", "tool", "tools"))),
    reads=[Path(__file__).parents[1] / "opencode_plugin.js"],
)  # fmt: skip


def codex_setting(
    name: str, env: Mapping[str, str], words: Sequence[str], projects: Sequence[str] = ()
) -> Any:
    """Return a setting of Codex by its dotted name, or None.

    `projects` are the texts of a project's settings, the nearest first.
    """
    folder, profile, given = CODEX.folders[0].outside(env), "", list[str]()
    parts = [part for word in words for part in word.split("=", word.startswith("--"))]
    for flag, value in pairwise(parts):
        if flag in ("-p", "--profile"):
            profile = text_of(folder / f"{value}.config.toml")
        elif flag in ("-c", "--config"):
            key, _, text = value.partition("=")
            # A value that is no TOML counts as a text.
            given = [value, f"{key} = {json.dumps(text.strip())}", *given]
    for text in (*given, *projects, profile, text_of(folder / "config.toml")):
        with contextlib.suppress(ValueError, KeyError, TypeError):
            return reduce(getitem, name.split("."), tomllib.loads(text))
    return None
