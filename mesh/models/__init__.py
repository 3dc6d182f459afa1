"""Calls language models, at any OpenAI-compatible endpoint or as a small model on this host.

The packages of the extras are imported at the first request, not before.
"""

from mesh.models.errors import ModelFailed, ModelRefused, NoModel
from mesh.models.exchange import Reply, Usage
from mesh.models.model import DEFAULT_MODEL, Model
from mesh.models.transport import Endpoint

__all__ = [
    "DEFAULT_MODEL",
    "Endpoint",
    "Model",
    "ModelFailed",
    "ModelRefused",
    "NoModel",
    "Reply",
    "Usage",
]
