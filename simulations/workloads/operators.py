"""What the operators of a scenario do."""

from typing import Annotated

import msgspec


class OperatorLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How often operators pause something, and how often they change a priority."""

    pauses: Annotated[int, msgspec.Meta(ge=0)] = 0
    priorities: Annotated[int, msgspec.Meta(ge=0)] = 0
