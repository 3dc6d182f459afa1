"""The errors that language models raise."""

from importlib.util import find_spec

from mesh.agent.outcome import NoRetry
from mesh.local.errors import MeshError

EXTRAS = {
    "models": ("openai",),
    "local-models": ("gguf", "huggingface_hub", "openai", "xllamacpp"),
}


class NoModel(MeshError):
    """A model cannot be found, loaded or used on this host. It may work on another host."""


class ModelFailed(MeshError):
    """A language model gave no answer, or none of the requested type. A retry may succeed."""


class ModelRefused(NoRetry):
    """A request to a language model failed in a way that a retry cannot fix.

    Examples are a wrong API key, an unknown model, and a prompt that is too long.
    """


def need(extra: str) -> None:
    """Raises `NoModel` unless the packages of an extra are installed."""
    missing = ", ".join(name for name in EXTRAS[extra] if find_spec(name) is None)
    if missing:
        raise NoModel(f"this model needs {missing}: pip install 'stigmesh[{extra}]'")
