"""The classes of a delivered event, where programs import them and recorded runs name them."""

from typing import Any

from mesh.definitions import topic_format
from mesh.definitions.topic_format import Basis, BoardChange, Missed, SeenEntry, TopicEvent

__all__ = ["Basis", "BoardChange", "Missed", "SeenEntry", "TopicEvent"]


def __getattr__(name: str) -> Any:
    """Gives the limits too, which releases have defined here."""
    return getattr(topic_format, name)


def __dir__() -> list[str]:
    """Lists what `__getattr__` gives."""
    return dir(topic_format)
